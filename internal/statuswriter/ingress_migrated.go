package statuswriter

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/model"
	"minato/internal/statuswriter/proxyservice"
)

// MigratedServiceComponent is the name under which a MigratedServiceWriter reports its health.
const MigratedServiceComponent = "moved addresses"

// MigratedServiceWriter points the Services of ingress-nginx at minato's Ingress pods after `minato migrate cluster`.
//
// A selector cannot match pods in another namespace. The command therefore gives each Service EndpointSlices whose
// managed-by label is the name of ProxyService, and the writer copies the endpoints of ProxyService into them. It never
// creates or deletes objects.
type MigratedServiceWriter struct {
	API
	ProxyService model.ServiceName // the Service that selects the Ingress pods
}

// Run keeps the EndpointSlices up to date until ctx is canceled. It always returns nil.
func (w MigratedServiceWriter) Run(ctx context.Context) error {
	var last *model.Snapshot
	migrated := map[model.ServiceName]bool{}
	return w.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		if len(s.TakenOverConfigs) == 0 {
			return 0
		}

		for _, c := range model.Diff(last, s).Services {
			delete(migrated, c.Name)
			if hasSliceManagedBy(c.New, w.ProxyService.Name) {
				migrated[c.Name] = true
			}
		}
		last = s

		var errs []error
		for name := range migrated {
			// Only ingress-nginx's namespace is trusted, because any user can create an EndpointSlice with this label.
			inNamespace := func(c *model.ProxyConfig) bool { return c.PublishService().Namespace == name.Namespace }
			if slices.ContainsFunc(s.TakenOverConfigs, inNamespace) {
				errs = append(errs, w.syncEndpoints(ctx, s.Service(name), s.Service(w.ProxyService)))
			}
		}

		err := errors.Join(errs...)
		if ctx.Err() != nil {
			return 0
		}

		w.Board.Report("", MigratedServiceComponent, s.Revision, err)
		if err != nil {
			w.Log.Warn("cannot lead a Service of ingress-nginx to these pods; trying again", "error", err)
			return retryDelay
		}
		return 0
	})
}

// hasSliceManagedBy reports whether svc has an EndpointSlice whose managed-by label is manager. svc may be nil.
func hasSliceManagedBy(svc *model.Service, manager string) bool {
	return svc != nil &&
		slices.ContainsFunc(svc.Slices, func(s *model.BackendSlice) bool { return s.ManagedBy == manager })
}

// syncEndpoints copies the endpoints of proxySvc into the EndpointSlices of a migrated Service, where they differ. It
// does nothing if proxySvc is nil.
func (w MigratedServiceWriter) syncEndpoints(ctx context.Context, migrated, proxySvc *model.Service) (err error) {
	for _, slice := range migrated.Slices {
		if proxySvc == nil || slice.ManagedBy != w.ProxyService.Name {
			continue
		}

		want := proxyservice.Endpoints(slice.IPv6, proxySvc.Slices...)
		if reflect.DeepEqual(want, proxyservice.Endpoints(slice.IPv6, slice)) {
			continue
		}

		// A rollback changes the slice's managed-by label. The "test" operation then makes this patch fail, so that it cannot
		// undo the rollback. In a JSON patch path, "~1" stands for a slash.
		label := "/metadata/labels/" + strings.ReplaceAll(discoveryv1.LabelManagedBy, "/", "~1")
		endpoints, _ := json.Marshal(want) // API objects always marshal
		patch := fmt.Appendf(nil, `[{"op":"test","path":%q,"value":%q},{"op":"add","path":"/endpoints","value":%s}]`,
			label, w.ProxyService.Name, endpoints)

		_, patchErr := w.Client.DiscoveryV1().EndpointSlices(migrated.Name.Namespace).Patch(ctx, slice.Name,
			types.JSONPatchType, patch, metav1.PatchOptions{FieldManager: ingressFieldManager})
		if patchErr != nil && !apierrors.IsNotFound(patchErr) {
			err = errors.Join(err, fmt.Errorf("write EndpointSlice %s/%s: %w", migrated.Name.Namespace, slice.Name, patchErr))
		}
	}
	return err
}
