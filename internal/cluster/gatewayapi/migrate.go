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
// reads the same routes, and the next start of this one continues the migration. A route that cannot be decoded is
// skipped and reported to notify.
func (s *store) migrateRoutes(ctx context.Context, old *rawCRD, notify func(text string)) error {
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
			from = string(kv.Key) + "\x00"
			migrated, err := migrateRoute(kv.Value)
			if err != nil {
				notify(fmt.Sprintf("the stored route %s cannot be read, so it is not migrated: %v", kv.Key, err))
			}
			if migrated == nil {
				continue
			}
			if _, err := s.kv.Put(ctx, string(kv.Key), string(migrated)); err != nil {
				return fmt.Errorf("migrate %s: %w", kv.Key, err)
			}
		}
		if !page.More {
			return nil
		}
	}
}

// migrateRoute returns a stored route with the fields of 1.7, or nil if it needs no change.
func migrateRoute(stored []byte) ([]byte, error) {
	if !bytes.Contains(stored, []byte(`"sessionPersistence"`)) {
		return nil, nil
	}

	var route legacyroute.Object
	if err := json.Unmarshal(stored, &route); err != nil {
		return nil, err
	}
	spec, _ := route["spec"].(legacyroute.Object)
	spec, changed := legacyroute.AddNewFields(spec)
	if !changed {
		return nil, nil
	}

	route["spec"] = spec
	return json.Marshal(route)
}
