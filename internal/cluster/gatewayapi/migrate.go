package gatewayapi

import (
	"bytes"
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/util/json"

	"minato/internal/text/legacyroute"
)

// routesPerPage limits how many routes a migration holds in memory.
const routesPerPage = 256

// migrateRoutes prepares the stored objects of a CRD that is about to be replaced. The CRDs of Gateway API 1.7 prune
// sessionName and cookieConfig, so their values must be in the new fields first.
//
// The old fields stay in the store, and the CRD is replaced only afterwards. So after a crash, an earlier release still
// reads the same routes, and the next start of this one continues the migration.
func (s *store) migrateRoutes(ctx context.Context, old *rawCRD) error {
	plural := old.Spec.names.Plural
	hasSessions := plural == "httproutes" || plural == "grpcroutes"
	if !hasSessions || !old.isOlderThan("v1.7.0") {
		return nil
	}

	from := s.gatewayAPIKey(plural) + "/"
	end := clientv3.GetPrefixRangeEnd(from)
	for {
		page, err := s.kv.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(routesPerPage))
		if err != nil {
			return fmt.Errorf("list the %s: %w", plural, err)
		}

		for _, kv := range page.Kvs {
			if err := s.migrateRoute(ctx, string(kv.Key), kv.Value); err != nil {
				return fmt.Errorf("migrate %s: %w", kv.Key, err)
			}
			from = string(kv.Key) + "\x00"
		}
		if !page.More {
			return nil
		}
	}
}

func (s *store) migrateRoute(ctx context.Context, key string, stored []byte) error {
	if !bytes.Contains(stored, []byte(`"sessionPersistence"`)) {
		return nil
	}

	var route legacyroute.Object
	if err := json.Unmarshal(stored, &route); err != nil {
		return err
	}
	spec, _ := route["spec"].(legacyroute.Object)
	spec, changed := legacyroute.AddNewFields(spec)
	if !changed {
		return nil
	}

	route["spec"] = spec
	migrated, err := json.Marshal(route)
	if err != nil {
		return err
	}
	_, err = s.kv.Put(ctx, key, string(migrated))
	return err
}
