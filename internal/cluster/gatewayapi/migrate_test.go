package gatewayapi_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/cluster/apiserver/store"
	"minato/internal/cluster/gatewayapi"
	"minato/internal/cluster/gatewayapi/bundle"
)

// sessions lists routes with their sessionPersistence as the CRDs of 1.6 and of 1.7 return it.
var sessions = []struct{ kind, name, old, migrated string }{
	{"HTTPRoute", "named", `{"sessionName":"s","type":"Cookie"}`,
		`{"cookie":{"lifetimeType":"Session","name":"s","path":"/"},"type":"Cookie"}`},
	{"HTTPRoute", "unnamed", `{"type":"Cookie"}`, `{"cookie":{"lifetimeType":"Session","path":"/"},"type":"Cookie"}`},
	{"HTTPRoute", "header", `{"sessionName":"s","type":"Header"}`, `{"header":{"name":"s"},"type":"Header"}`},
	{"GRPCRoute", "permanent",
		`{"absoluteTimeout":"1h","cookieConfig":{"lifetimeType":"Permanent"},"sessionName":"s","type":"Cookie"}`,
		`{"absoluteTimeout":"1h","cookie":{"lifetimeType":"Permanent","name":"s","path":"/"},"type":"Cookie"}`},
}

func routePath(kind, name string) string {
	return strings.Replace(routesPath, "httproute", strings.ToLower(kind), 1) + "/" + name
}

func (c *cluster) wantSessions(migrated bool) {
	c.t.Helper()
	for _, s := range sessions {
		// Try an edit, which returns the pruned route and must pass the validation of the CRD.
		body, err := c.api.Patch(types.MergePatchType).AbsPath(routePath(s.kind, s.name)).Param("dryRun", "All").
			Body([]byte(`{"spec": {"hostnames": ["a.test"]}}`)).DoRaw(c.t.Context())
		if err != nil {
			c.t.Fatalf("route %s: %v: %s", s.name, err, body)
		}

		var route struct {
			Spec struct {
				Rules []struct{ SessionPersistence json.RawMessage }
			}
		}
		check(c.t, json.Unmarshal(body, &route))
		want := s.old
		if migrated {
			want = s.migrated
		}
		if got := string(route.Spec.Rules[0].SessionPersistence); got != want {
			c.t.Errorf("route %s has %s, want %s", s.name, got, want)
		}
	}
}

// crashingKV fails its writes once it has made the allowed number.
type crashingKV struct {
	clientv3.KV
	allowed int
}

var errCrash = errors.New("the power is cut")

func (kv *crashingKV) Put(ctx context.Context, key, value string, opts ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	if kv.allowed == 0 {
		return nil, errCrash
	}
	kv.allowed--
	return kv.KV.Put(ctx, key, value, opts...)
}

func TestStoredRoutesKeepTheirSessionsAcrossTheUpgradeTo17(t *testing.T) {
	c := newCluster(t)
	c.start(installerOf(t, bundle.PreviousChannelDir))
	for _, s := range sessions {
		route := fmt.Sprintf("{apiVersion: gateway.networking.k8s.io/v1, kind: %s, metadata: {name: %s}, "+
			"spec: {rules: [{sessionPersistence: %s}]}}", s.kind, s.name, s.old)
		check(t, c.api.Patch(types.ApplyPatchType).AbsPath(routePath(s.kind, s.name)).Param("fieldManager", "kubectl").
			Body([]byte(route)).Do(t.Context()).Error())
	}
	var backup []store.Object
	for object, err := range c.server.DumpObjects(t.Context()) {
		check(t, err)
		backup = append(backup, object)
	}

	t.Log("the upgrade crashes, and the earlier release runs again")
	c.startWith(func(ctx context.Context, kv clientv3.KV, prefix string) error {
		if err := current(t).Seed(ctx, &crashingKV{KV: kv, allowed: 2}, prefix); !errors.Is(err, errCrash) {
			return fmt.Errorf("the migration has not crashed: %v", err)
		}
		return nil
	})
	c.wantSessions(false)

	t.Log("the next upgrade succeeds")
	c.start(current(t))
	c.wantSessions(true)

	t.Log("the old backup is restored, with more than a page of other routes before these")
	c.startWith(func(ctx context.Context, kv clientv3.KV, prefix string) error {
		var writes []clientv3.Op
		for _, object := range backup {
			key := string(object.Key)
			if strings.HasSuffix(key, "/httproutes/default/named") {
				for i := range 300 {
					name := fmt.Sprint("a", i)
					copied := strings.Replace(string(object.Value), `"named"`, `"`+name+`"`, 1)
					writes = append(writes, clientv3.OpPut(strings.TrimSuffix(key, "named")+name, copied))
				}
			}
			if _, err := kv.Put(ctx, key, string(object.Value)); err != nil {
				return err
			}
		}
		if _, err := kv.Txn(ctx).Then(writes...).Commit(); err != nil {
			return err
		}
		return seedBesideABrokenRoute(ctx, current(t), kv, prefix)
	})
	c.wantSessions(true)
}

// seedBesideABrokenRoute runs the installer while the first stored route is not valid JSON.
func seedBesideABrokenRoute(ctx context.Context, i gatewayapi.Installer, kv clientv3.KV, prefix string) error {
	key := path.Join(prefix, "gateway.networking.k8s.io/httproutes/a/broken")
	if _, err := kv.Put(ctx, key, `{"sessionPersistence"`); err != nil {
		return err
	}

	var notes string
	i.Notify = func(text string) { notes += text }
	if err := i.Seed(ctx, kv, prefix); err != nil {
		return err
	}
	if !strings.Contains(notes, "a/broken") {
		return fmt.Errorf("the broken route is not reported in %q", notes)
	}

	_, err := kv.Delete(ctx, key)
	return err
}
