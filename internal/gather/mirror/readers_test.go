package mirror

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/rogpeppe/go-internal/txtar"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/test/kit/filesource"
)

// otherInputs has the kinds that the scripts lack.
const otherInputs = `
-- all.yaml --
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: kube-system, name: coredns}, data: {Corefile: ". {}"}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: c},
 spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: c,
 listeners: [{name: plain, port: 80, protocol: HTTP}, {name: secure, port: 443, protocol: HTTPS}],
 tls: {frontend: {default: {validation: {caCertificateRefs: [{kind: ConfigMap, name: ca}]}}}}}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: ca}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: p},
 spec: {jwt: {}, targetRef: {kind: Gateway, name: g, sectionName: plain}}}
`

func TestTheWatchLoadAndTheMirrorGiveEqualSnapshots(t *testing.T) {
	names, err := filepath.Glob("../../source/testdata/*.txtar")
	if err != nil || len(names) < 20 {
		t.Fatalf("found %d scripts: %v", len(names), err)
	}
	scripts := map[string]*txtar.Archive{"other inputs": txtar.Parse([]byte(otherInputs))}
	for _, name := range names {
		if scripts[filepath.Base(name)], err = txtar.ParseFile(name); err != nil {
			t.Fatal(err)
		}
	}
	for name, script := range scripts {
		for _, f := range script.Files {
			if strings.HasSuffix(f.Name, ".yaml") {
				t.Run(name+"/"+f.Name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { compareReaders(t, f) }) })
			}
		}
	}
}

func compareReaders(t *testing.T, f txtar.File) {
	var objects filesource.Objects
	if err := objects.Parse(f.Name, f.Data); err != nil {
		t.Fatal(err)
	}
	filled, watching, memory := source.NewBuilder(), source.NewBuilder(), source.NewMemoryReader(objects.All())
	objects.Populate(filled)
	api := apiOf(t, memory)
	go func() { _ = kube.Run(t.Context(), api, watching, kube.WatchAll) }() // it returns no error
	synctest.Wait()
	got := map[string]*model.Snapshot{"the watch": watching.Current()}
	for name, r := range map[string]source.Reader{"memory": memory, "the API": kube.ClientReader(api),
		"the mirror": kube.ClientReader(NewFromClients(t.Context(), api, api).Client())} {
		s, unread, err := source.Load(t.Context(), r, source.LoadOptions{Components: source.AllComponents})
		if got[name] = s; err != nil || unread != nil {
			t.Fatal(name, unread, err)
		}
	}
	for name, s := range got {
		if d := cmp.Diff(textOf(filled.Current()), textOf(s)); d != "" {
			t.Errorf("-the file +%s:\n%s", name, d)
		}
	}
}

// textOf leaves out the revision, which depends on the order in which the lists arrive.
func textOf(s *model.Snapshot) string {
	var text strings.Builder
	content := *s
	content.Revision = 0
	_ = content.WriteText(&text) // a Builder takes everything
	return fmt.Sprint(&text, s.Complete, s.DNSSynced, s.IngressesSynced, s.GatewayAPI.Synced)
}

// apiOf returns an API that has every kind of the table. Unlike a plain fake, it selects objects by their fields.
func apiOf(t *testing.T, objects source.MemoryReader) kube.API {
	kinds, lists := map[string]source.Kind{}, map[schema.GroupVersionResource]string{}
	core, served := fake.NewSimpleClientset(), map[string][]metav1.APIResource{}
	for _, in := range source.DefaultInputs() {
		r := in.GroupVersionResource(in.Versions[0])
		if kinds[r.Resource] = in.Kind; in.IsCustomResource() {
			lists[r] = in.Name + "List"
			served[r.GroupVersion().String()] = append(served[r.GroupVersion().String()], metav1.APIResource{Name: r.Resource})
		}
	}
	for version, resources := range served {
		core.Resources = append(core.Resources, &metav1.APIResourceList{GroupVersion: version, APIResources: resources})
	}
	find := func(a clienttesting.Action, q source.Query) (found []runtime.Object, err error) {
		q.Namespace = a.GetNamespace()
		err = objects.Each(t.Context(), kinds[a.GetResource().Resource], q,
			func(o source.Object) { found = append(found, o.DeepCopyObject()) })
		return found, err
	}
	react := func(empty clienttesting.ObjectTracker) clienttesting.ReactionFunc {
		return func(a clienttesting.Action) (bool, runtime.Object, error) {
			switch a := a.(type) {
			case clienttesting.ListActionImpl:
				list, listErr := empty.List(a.Resource, a.Kind, a.Namespace)
				found, err := find(a, source.Query{Fields: a.ListRestrictions.Fields.String()})
				return true, list, errors.Join(listErr, err, meta.SetList(list, found))
			case clienttesting.GetActionImpl:
				if found, err := find(a, source.Query{Name: a.Name}); len(found) > 0 {
					return true, found[0], err
				}
			}
			return false, nil, nil
		}
	}
	custom := dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists)
	core.PrependReactor("*", "*", react(core.Tracker()))
	custom.PrependReactor("*", "*", react(custom.Tracker()))
	return kube.WithDynamicClient(core, custom)
}
