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

// MigratedServiceComponent is the name under which a MigratedServiceWriter reports; it belongs to no node.
const MigratedServiceComponent = "moved addresses"

// MigratedServiceWriter leads the Services of ingress-nginx to the Ingress pods, after `minato migrate cluster` has
// moved them. A selector cannot reach into another namespace. So that command gives each Service EndpointSlices whose
// manager is the name of Front, and the writer copies the endpoints of Front into them. It creates and deletes nothing.
type MigratedServiceWriter struct {
	API
	ProxyService model.ServiceName // the Service of the pods themselves
}

// Run writes until ctx ends, and then returns nil.
func (w MigratedServiceWriter) Run(ctx context.Context) error {
	var last *model.Snapshot
	migrated := map[model.ServiceName]bool{}
	return w.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		if len(s.TakenOverConfigs) == 0 {
			return 0
		}

		for _, c := range model.Diff(last, s).Services {
			delete(migrated, c.Name)
			if hasSliceOf(c.New, w.ProxyService.Name) {
				migrated[c.Name] = true
			}
		}

		last = s
		var errs []error
		for name := range migrated {
			// Anybody can make such a slice in a namespace of their own.
			if slices.ContainsFunc(s.TakenOverConfigs,
				func(c *model.ProxyConfig) bool { return c.PublishService().Namespace == name.Namespace }) {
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

// hasSliceOf reports whether a Service, which may be nil, has an EndpointSlice of a manager.
func hasSliceOf(svc *model.Service, manager string) bool {
	return svc != nil &&
		slices.ContainsFunc(svc.Slices, func(s *model.BackendSlice) bool { return s.ManagedBy == manager })
}

// syncEndpoints writes the slices of a moved Service that differ from own, the front. If own is nil, they stay as they are.
func (w MigratedServiceWriter) syncEndpoints(ctx context.Context, migrated, proxySvc *model.Service) (err error) {
	for _, slice := range migrated.Slices {
		if proxySvc == nil || slice.ManagedBy != w.ProxyService.Name {
			continue
		}

		want := proxyservice.Endpoints(slice.IPv6, proxySvc.Slices...)
		if reflect.DeepEqual(want, proxyservice.Endpoints(slice.IPv6, slice)) {
			continue
		}

		// A revert takes a slice back by its label. The test keeps a late write from undoing that.
		label := "/metadata/labels/" + strings.ReplaceAll(discoveryv1.LabelManagedBy, "/", "~1")
		endpoints, _ := json.Marshal(want) // objects of the API can always be encoded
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
