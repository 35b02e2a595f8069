//go:build linux

package kubelet

import (
	"context"
	"errors"
	"slices"
	"testing"

	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/kubernetes/pkg/credentialprovider"

	"minato/test/kit/fakecri"
)

func loginFrom(secretUID, passwordHash string) pullLogin {
	secret := &credentialprovider.SecretCoordinates{Namespace: "shop", Name: "registry", UID: secretUID}
	return pullLogin{AuthConfigHash: passwordHash, Source: &credentialprovider.CredentialSource{Secret: secret}}
}

// pullHistory pulls one image, whose name is also its ID.
type pullHistory struct {
	pullRecords
	t *testing.T
}

const recordedImage = "shop/api:1"

func newPullHistory(t *testing.T) pullHistory {
	return pullHistory{pullRecords{dir: t.TempDir(), images: fakecri.NewImages(recordedImage)}, t}
}

func (h pullHistory) store() (string, error) {
	return h.images.PullImage(h.t.Context(), &cri.ImageSpec{Image: recordedImage}, nil, nil)
}

func (h pullHistory) pull(login pullLogin, pull func() (string, error)) {
	h.record(h.t.Context(), recordedImage, "pod", login, pull)
}

func (h pullHistory) isOpen() bool {
	_, isOpen, err := h.lookup(h.t.Context(), recordedImage)
	if err != nil {
		h.t.Fatal(err)
	}
	return isOpen
}

// byAnyName is an image service that resolves every tag and digest to recordedImage.
type byAnyName struct {
	internalapi.ImageManagerService
}

func (r byAnyName) ImageStatus(ctx context.Context, _ *cri.ImageSpec, verbose bool) (*cri.ImageStatusResponse, error) {
	return r.ImageManagerService.ImageStatus(ctx, &cri.ImageSpec{Image: recordedImage}, verbose)
}

func TestOnlyAPullWithALoginThatBringsAnImageClosesIt(t *testing.T) {
	owner := loginFrom("a", "first")
	fail := func() (string, error) { return "", errors.New("unauthorized") }
	crash := func(h pullHistory) {
		defer func() { recover() }()
		h.pull(owner, func() (string, error) { h.store(); panic("killed") })
	}

	for name, c := range map[string]struct {
		history  func(pullHistory)
		wantOpen bool
	}{
		"loaded":                     {func(h pullHistory) { h.store() }, true},
		"loaded, then pulled":        {func(h pullHistory) { h.store(); h.pull(owner, h.store) }, true},
		"loaded after a failure":     {func(h pullHistory) { h.pull(owner, fail); h.store() }, true},
		"pulled":                     {func(h pullHistory) { h.pull(owner, h.store) }, false},
		"pulled twice":               {func(h pullHistory) { h.pull(owner, h.store); h.pull(owner, h.store) }, false},
		"also pulled anonymously":    {func(h pullHistory) { h.pull(owner, h.store); h.pull(pullLogin{}, h.store) }, true},
		"refused to a stranger":      {func(h pullHistory) { h.pull(owner, h.store); h.pull(pullLogin{}, fail) }, false},
		"cut off by a crash":         {crash, false},
		"repeated after a crash":     {func(h pullHistory) { crash(h); h.pull(owner, h.store) }, false},
		"failed again after a crash": {func(h pullHistory) { crash(h); h.pull(owner, fail) }, false},
		"loaded, then two pulls fail at once": {func(h pullHistory) {
			h.store()
			h.pull(owner, func() (string, error) {
				h.record(t.Context(), recordedImage, "other pod", owner, fail)
				return fail()
			})
		}, true},
		"asked for by digest during its pull": {func(h pullHistory) {
			h.images = byAnyName{h.images}
			h.pull(owner, func() (string, error) {
				id, err := h.store()
				h.record(t.Context(), "shop/api@sha256:1", "other pod", loginFrom("b", "wrong"), fail)
				return id, err
			})
		}, false},
		"canceled after it was stored": {func(h pullHistory) {
			h.pull(owner, func() (string, error) { h.store(); return fail() })
		}, false},
		"removed": {func(h pullHistory) {
			h.pull(owner, h.store)
			h.images = fakecri.NewImages()
			h.prune(t.Context())
		}, true},
	} {
		h := newPullHistory(t)
		c.history(h)
		if got := h.isOpen(); got != c.wantOpen {
			t.Errorf("%s: the image is open: %t", name, got)
		}
	}
}

func TestAGrantCoversTheSecretAndThePassword(t *testing.T) {
	h := newPullHistory(t)
	h.pull(loginFrom("a", "first"), h.store)
	granted, _, _ := h.lookup(t.Context(), recordedImage)
	isGranted := func(grant string) bool { return slices.Contains(granted, grant) }

	for name, c := range map[string]struct {
		login pullLogin
		want  bool
	}{
		"a rotated password":                {loginFrom("a", "second"), true},
		"a copy of the Secret":              {loginFrom("b", "first"), true},
		"another Secret with the same name": {loginFrom("b", "second"), false},
	} {
		if got := slices.ContainsFunc(grants(c.login), isGranted); got != c.want {
			t.Errorf("%s has access: %t", name, got)
		}
	}
}
