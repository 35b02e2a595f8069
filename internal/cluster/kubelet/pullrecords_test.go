//go:build linux

package kubelet

import (
	"errors"
	"slices"
	"testing"

	"k8s.io/kubernetes/pkg/credentialprovider"

	"minato/internal/cluster/kubelet/fakecri"
)

func loginFrom(secretUID, passwordHash string) pullLogin {
	secret := &credentialprovider.SecretCoordinates{Namespace: "shop", Name: "registry", UID: secretUID}
	return pullLogin{AuthConfigHash: passwordHash, Source: &credentialprovider.CredentialSource{Secret: secret}}
}

func TestAnImageIsClosedFromTheStartOfAPullWithALogin(t *testing.T) {
	records := pullRecords{dir: t.TempDir()}
	expectOpen := func(when string, want bool) {
		t.Helper()
		if _, got := records.lookup("shop/api", "id"); got != want {
			t.Errorf("%s, the image is open: %t", when, got)
		}
	}
	pull := func(login pullLogin, result error) {
		t.Helper()
		_, err := records.record("shop/api", login, func() (string, error) {
			expectOpen("during a pull", false)
			return "id", result
		})
		if !errors.Is(err, result) {
			t.Fatalf("got %v, want %v", err, result)
		}
	}

	expectOpen("without a record", true)
	pull(loginFrom("a", "wrong"), errors.New("unauthorized"))
	expectOpen("after a failed pull", true)

	pull(loginFrom("a", "first"), nil)
	expectOpen("after a pull with a login", false)
	granted, _ := records.lookup("shop/api", "id")
	for name, c := range map[string]struct {
		login pullLogin
		want  bool
	}{
		"a rotated password":                {loginFrom("a", "second"), true},
		"a copy of the Secret":              {loginFrom("b", "first"), true},
		"another Secret with the same name": {loginFrom("b", "second"), false},
	} {
		isGranted := func(grant string) bool { return slices.Contains(granted, grant) }
		if got := slices.ContainsFunc(grants(c.login), isGranted); got != c.want {
			t.Errorf("%s has access: %t", name, got)
		}
	}

	if err := records.prune(t.Context(), fakecri.NewImages()); err != nil {
		t.Fatal(err)
	}
	expectOpen("after the image was removed", true)

	pull(loginFrom("a", "first"), nil)
	pull(pullLogin{}, nil)
	expectOpen("after an anonymous pull", true)
}
