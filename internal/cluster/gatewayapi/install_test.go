package gatewayapi_test

import (
	"context"
	"log/slog"
	"reflect"
	"strings"
	"testing"

	"k8s.io/apiextensions-apiserver/pkg/apihelpers"
	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/gateway-api/pkg/consts"

	"minato/internal/cluster/gatewayapi"
	"minato/internal/model"
	"minato/test/kit/apiservertest"
)

func TestClusterOfAnEarlierReleaseGetsTheCRDsAndTheClass(t *testing.T) {
	c := newCluster(t)
	c.start(gatewayapi.Installer{})
	c.wantKinds("")
	if !strings.Contains(c.notices, "kubectl apply --server-side") {
		t.Errorf("a program without CRDs says %q", c.notices)
	}

	c.start(current(t))
	c.wantKinds(allKinds)
	if !c.hasClass() || c.notices != "" {
		t.Errorf("class: %v, notices: %q", c.hasClass(), c.notices)
	}
	check(t, c.createRoute("{rules: [{retry: {attempts: 2}}]}"))
	err := c.createRoute("{rules: [{matches: [{path: {value: relative}}]}]}")
	if err == nil || !strings.Contains(err.Error(), "must be an absolute path") {
		t.Errorf("a route that breaks a CEL rule: %v", err)
	}
	before := c.definitions()
	for plural, crd := range before {
		if !apihelpers.IsCRDConditionTrue(&crd, apiextensionsv1.Established) {
			t.Errorf("%s has the status %v", plural, crd.Status)
		}
	}

	c.start(current(t))
	if !reflect.DeepEqual(before, c.definitions()) {
		t.Error("a restart has changed the CRDs")
	}
}

func TestUserCanApplyEitherChannelWithoutForce(t *testing.T) {
	for _, channel := range []string{"standard", "experimental"} {
		t.Run(channel, func(t *testing.T) {
			c := newCluster(t)
			c.start(earlier(t))
			for plural := range strings.FieldsSeq(allKinds) {
				c.apply(channel, plural)
			}
			c.start(current(t))
			for plural, crd := range c.definitions() {
				if a := crd.Annotations; a[consts.ChannelAnnotation] != channel ||
					a[consts.BundleVersionAnnotation] != consts.BundleVersion {
					t.Errorf("%s has the annotations %v", plural, a)
				}
			}
			if err := c.createRoute("{useDefaultGateways: None}"); (err == nil) != (channel == "experimental") {
				t.Errorf("a route with an experimental field: %v", err)
			}
		})
	}
}

func TestUpgradeUpdatesOnlyUntouchedCRDs(t *testing.T) {
	c := newCluster(t)
	c.start(earlier(t, `"name":"v1beta1"`, `"name":"v1alpha1"`)) // the version in which ReferenceGrants are stored
	check(t, c.createRoute("{}"))
	c.patch("tcproutes", `{"metadata": {"labels": {"team": "network"}}}`)
	c.patch("gateways", `{"spec": {"names": {"shortNames": null}}}`) // a removal leaves no field manager
	before := c.definitions()

	c.start(current(t))
	for plural, crd := range c.definitions() {
		want := consts.BundleVersion
		if plural == "tcproutes" || plural == "gateways" || plural == "referencegrants" {
			want = "v1.0.0"
		}
		if got := crd.Annotations[consts.BundleVersionAnnotation]; got != want || crd.UID != before[plural].UID {
			t.Errorf("%s has the version %s, want %s; its UID was %s and is %s", plural, got, want,
				before[plural].UID, crd.UID)
		}
	}
	if !strings.Contains(c.notices, "referencegrants") {
		t.Errorf("notices: %q", c.notices)
	}
	check(t, c.api.Get().AbsPath(routesPath, "web").Do(t.Context()).Error())

	c.start(earlier(t))
	if got := c.definitions()["httproutes"].Annotations[consts.BundleVersionAnnotation]; got != consts.BundleVersion {
		t.Errorf("an earlier release has put %s in place", got)
	}
}

func TestDeletedObjectsReturnAtTheNextStartUnlessTheUserHasOwnCRDs(t *testing.T) {
	c := newCluster(t)
	remove := func() {
		check(t, c.api.Delete().AbsPath(classPath).Do(t.Context()).Error())
		check(t, c.crds.Delete(t.Context(), "udproutes."+model.GatewayGroup, metav1.DeleteOptions{}))
		apiservertest.Eventually(t, func(context.Context) string { return c.definitions()["udproutes"].Name })
	}
	c.start(current(t))
	remove()
	c.start(current(t))
	c.wantKinds(allKinds)

	c.apply("standard", "referencegrants")
	remove()
	c.start(current(t))
	c.wantKinds(strings.TrimSuffix(allKinds, " udproutes"))
	if !c.hasClass() {
		t.Error("the class is missing")
	}
}

func TestDisabledRemovesOnlyOwnAndUnusedCRDs(t *testing.T) {
	c := newCluster(t)
	disabled := current(t)
	disabled.Disabled = true
	c.start(disabled)
	c.wantKinds("")

	c.start(current(t))
	check(t, c.createRoute("{}"))
	c.start(disabled)
	c.wantKinds(allKinds)
	if !c.hasClass() || !strings.Contains(c.notices, "in use") {
		t.Errorf("class: %v, notices: %q", c.hasClass(), c.notices)
	}

	check(t, c.api.Delete().AbsPath(routesPath, "web").Do(t.Context()).Error())
	c.apply("experimental", "referencegrants") // the same content, but now it is the user's
	c.start(disabled)
	c.wantKinds("referencegrants")
	c.apply("standard", "gatewayclasses")
	apiservertest.Eventually(t, func(ctx context.Context) string {
		body, _ := c.api.Get().AbsPath(strings.TrimSuffix(classPath, "/minato")).DoRaw(ctx)
		if !strings.Contains(string(body), `"items":[]`) {
			return "the classes are " + string(body)
		}
		return ""
	})
}

func TestClassFollowsTheUsersCRD(t *testing.T) {
	c := newCluster(t)
	c.start(gatewayapi.Installer{})
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	check(t, gatewayapi.WatchGatewayClassCRD(t.Context(), c.server.CRDInformer(), c.api, log))
	c.apply("standard", "gatewayclasses")
	apiservertest.Eventually(t, func(context.Context) string {
		if !c.hasClass() {
			return "the class is missing"
		}
		return ""
	})
}
