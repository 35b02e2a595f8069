// Package gatewayapi installs the CRDs of the Gateway API and minato's GatewayClass in the API of `minato up`.
//
// It writes them into the store before the API starts. Through the API, validating the schemas would take seconds, and
// a user's admission policies or webhooks could refuse them.
package gatewayapi

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/uuid"
	"sigs.k8s.io/gateway-api/pkg/consts"

	"minato/internal/model"
)

const gatewayClassPlural = "gatewayclasses"

// Installer decides which CRDs a cluster starts with. It never changes a CRD that a user has installed or changed.
type Installer struct {
	// Bundle is the result of bundle.Pack, or nil if the binary was built without it.
	Bundle []byte
	// Disabled removes minato's CRDs and its class, unless they are in use.
	Disabled bool
	// Notify tells the user why CRDs could not be installed, updated or removed, or routes not migrated.
	Notify func(text string)
}

// Seed installs or removes the CRDs and the GatewayClass directly in the store, in one transaction. Before that, it
// migrates the stored routes that a new CRD would prune. prefix is the API server's key prefix. The API server must not
// be running.
func (i Installer) Seed(ctx context.Context, kv clientv3.KV, prefix string) error {
	if err := i.updateStore(ctx, &store{kv: kv, prefix: prefix}); err != nil {
		return fmt.Errorf("install the Gateway API: %w", err)
	}
	return nil
}

func (i Installer) updateStore(ctx context.Context, s *store) error {
	err := s.load(ctx)
	if err != nil {
		return err
	}

	if i.Disabled {
		err = i.uninstall(ctx, s)
	} else {
		err = i.install(ctx, s)
	}
	if err != nil || len(s.writes) == 0 {
		return err
	}

	_, err = s.kv.Txn(ctx).Then(s.writes...).Commit()
	return err
}

// install queues the writes for the CRDs and, if it is missing, for minato's GatewayClass.
func (i Installer) install(ctx context.Context, s *store) error {
	if i.Bundle != nil {
		if err := i.installCRDs(ctx, s); err != nil {
			return err
		}
	} else if len(s.crds) == 0 {
		i.Notify("this minato was built without the CRDs of the Gateway API; use `make build`, or apply them with " +
			"`kubectl apply --server-side -f https://github.com/kubernetes-sigs/gateway-api/releases/download/" +
			consts.BundleVersion + "/experimental-install.yaml`")
	}

	crd := s.crds[gatewayClassPlural]
	if crd == nil || crd.DeletionTimestamp != nil || s.class != nil {
		return nil
	}

	class := defaultClass(crd.Spec.storageVersion)
	class.UID = uuid.NewUUID()
	class.CreationTimestamp = metav1.Now()
	class.Generation = 1
	return s.queuePut(s.classKey(), class)
}

// installCRDs adds the missing CRDs, and updates the ones that minato installed. If the user has installed or changed
// any Gateway API CRD, it adds none, because they could conflict with the user's next update.
func (i Installer) installCRDs(ctx context.Context, s *store) error {
	wanted, err := unpackCRDs(i.Bundle)
	if err != nil {
		return err
	}

	allManaged := s.allCRDsManaged()
	for _, crd := range wanted {
		old := s.crds[crd.Spec.names.Plural]
		switch {
		case old == nil:
			if !allManaged {
				continue
			}
		case !old.isManaged(): // the user has installed or changed this CRD
			continue
		case !old.isOlderThan(crd.Annotations[consts.BundleVersionAnnotation]): // already up to date
			continue
		case !crd.canReplace(old):
			i.Notify(fmt.Sprintf("the CRD %s is not updated, because the new one lacks a version in its "+
				"status.storedVersions; migrate its objects, or delete the CRD", crd.Name))
			continue
		default:
			if err := s.migrateRoutes(ctx, old, i.Notify); err != nil {
				return err
			}
		}

		crd.markEstablished(old)
		s.crds[crd.Spec.names.Plural] = crd
		if err := s.queuePut(s.crdKey(crd.Name), crd); err != nil {
			return err
		}
	}
	return nil
}

// uninstall queues the deletion of minato's CRDs and its GatewayClass. It deletes nothing if a user has objects of
// these kinds.
func (i Installer) uninstall(ctx context.Context, s *store) error {
	var deletes []clientv3.Op
	for plural, crd := range s.crds {
		if !crd.isManaged() {
			continue
		}

		objects, err := s.kv.Get(ctx, s.gatewayAPIKey(plural)+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		// Do not let minato's own GatewayClass block the removal, unless the user has changed it. Delete it too.
		if plural == gatewayClassPlural && s.class != nil && s.class.Spec == defaultClass("").Spec {
			objects.Count--
			deletes = append(deletes, clientv3.OpDelete(s.classKey()))
		}

		if objects.Count > 0 {
			i.Notify("the CRDs of the Gateway API stay despite --gateway-api=false, because they are in use; " +
				"see `kubectl get gateway-api -A`")
			return nil
		}
		deletes = append(deletes, clientv3.OpDelete(s.crdKey(crd.Name)))
	}

	s.writes = deletes
	return nil
}

// store holds the Gateway API objects that were read from etcd, and collects the writes for one transaction.
type store struct {
	kv     clientv3.KV
	prefix string
	crds   map[string]*rawCRD // Gateway API CRDs by plural name
	class  *gatewayClass      // the GatewayClass with minato's default name, or nil
	writes []clientv3.Op
}

func (s *store) crdKey(name string) string {
	return path.Join(s.prefix, "apiextensions.k8s.io/customresourcedefinitions", name)
}

func (s *store) gatewayAPIKey(name string) string {
	return path.Join(s.prefix, model.GatewayGroup, name)
}

func (s *store) classKey() string {
	return s.gatewayAPIKey(gatewayClassPlural + "/" + model.DefaultGatewayClass)
}

// load reads the Gateway API CRDs and minato's GatewayClass.
func (s *store) load(ctx context.Context) error {
	keys, err := s.kv.Get(ctx, s.crdKey("")+"/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}

	s.crds = map[string]*rawCRD{}
	for _, kv := range keys.Kvs {
		plural, group, _ := strings.Cut(path.Base(string(kv.Key)), ".")
		if group != model.GatewayGroup {
			continue
		}
		s.crds[plural], err = getObject[rawCRD](ctx, s.kv, string(kv.Key))
		if err != nil {
			return err
		}
	}

	s.class, err = getObject[gatewayClass](ctx, s.kv, s.classKey())
	return err
}

// getObject reads and decodes the object at key. It returns nil if the key does not exist.
func getObject[T rawCRD | gatewayClass](ctx context.Context, kv clientv3.KV, key string) (*T, error) {
	resp, err := kv.Get(ctx, key)
	if err != nil || len(resp.Kvs) == 0 {
		return nil, err
	}

	object := new(T)
	if err := json.Unmarshal(resp.Kvs[0].Value, object); err != nil {
		return nil, fmt.Errorf("read %s: %w", key, err)
	}
	return object, nil
}

func (s *store) queuePut(key string, object metav1.Object) error {
	data, err := json.Marshal(object)
	s.writes = append(s.writes, clientv3.OpPut(key, string(data)))
	return err
}

func (s *store) allCRDsManaged() bool {
	for _, d := range s.crds {
		if !d.isManaged() {
			return false
		}
	}
	return true
}
