package gateway

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
)

// The API's limits for status.parents and status.ancestors. The entries of all controllers count.
const (
	maxParents   = 32
	maxAncestors = 16
)

// parentStatuses is the desired content of a route's status.parents, or of a policy's status.ancestors.
type parentStatuses struct {
	model.ObjectMeta
	want []model.ReportedParent
	// isDelegated reports whether a parent Gateway is served by other minato pods, which then write its status entry.
	isDelegated func(model.ParentRef) bool
}

// reconcileRoute writes an entry into the route's status.parents for each parent that this process serves.
func (w *Writer) reconcileRoute(ctx context.Context, api *model.GatewayAPI, ref model.ObjectRef) error {
	route := api.Route(ref)
	if route == nil {
		return nil
	}

	statuses := parentStatuses{
		ObjectMeta: route.ObjectMeta,
		isDelegated: func(parent model.ParentRef) bool {
			if i := slices.IndexFunc(route.Parents, func(p model.RouteParent) bool { return p.Ref == parent }); i >= 0 {
				return api.Gateway(route.Parents[i].Gateway).IsDelegated()
			}
			// The route no longer names this parent, but its status still has an entry for it.
			return parent.Kind == model.KindGateway && api.Gateway(parent.ObjectName).IsDelegated()
		},
	}

	for _, p := range route.Parents {
		if p.Served && statuses.indexOf(p.Ref) < 0 { // skip a parent that the route lists twice
			statuses.want = append(statuses.want, model.ReportedParent{Ref: p.Ref, Conditions: p.Conditions})
		}
	}
	return w.writeParentStatuses(ctx, api, statuses)
}

func (w *Writer) reconcilePolicy(ctx context.Context, api *model.GatewayAPI, ref model.ObjectRef) error {
	policy, _ := api.BackendTLSPolicies.Get(ref.ObjectName)
	if policy == nil {
		return nil
	}

	statuses := parentStatuses{
		ObjectMeta:  policy.ObjectMeta,
		isDelegated: func(parent model.ParentRef) bool { return api.Gateway(parent.ObjectName).IsDelegated() },
	}

	for _, n := range policy.Ancestors {
		statuses.want = append(statuses.want, model.ReportedParent{
			Conditions: policy.Conditions,
			Ref:        model.ParentRef{Group: model.GatewayGroup, ObjectRef: gatewayRef(n)},
		})
	}
	return w.writeParentStatuses(ctx, api, statuses)
}

func (w *Writer) writeParentStatuses(ctx context.Context, api *model.GatewayAPI, statuses parentStatuses) error {
	if have, _ := api.ReportedStatuses.Get(statuses.Ref); have == nil || statuses.isUpToDate(have.Parents) {
		return nil
	}

	return w.bulkQueue.patchStatus(ctx, api, statuses.ObjectMeta, func(status *apiStatus) (err error) {
		list := &status.Parents
		if statuses.Ref.Kind == model.KindBackendTLSPolicy {
			list = &status.Ancestors
		}
		*list, err = statuses.merge(*list)
		return err
	})
}

func (ps *parentStatuses) indexOf(parent model.ParentRef) int {
	return slices.IndexFunc(ps.want, func(p model.ReportedParent) bool { return p.Ref == parent })
}

func (ps *parentStatuses) maxEntries() int {
	if ps.Ref.Kind == model.KindBackendTLSPolicy {
		return maxAncestors
	}
	return maxParents
}

// isUpToDate reports whether merge would change nothing.
func (ps *parentStatuses) isUpToDate(have []model.ReportedParent) bool {
	found := make([]bool, len(ps.want))
	for _, p := range have {
		if p.Controller != model.GatewayController || ps.isDelegated(p.Ref) {
			continue
		}
		i := ps.indexOf(p.Ref)
		if i < 0 || found[i] || !conditionsUpToDate(p.Conditions, ps.want[i].Conditions, ps.Generation) {
			return false
		}
		found[i] = true
	}
	// Missing entries need a write only if the list has room for them.
	return len(have) >= ps.maxEntries() || !slices.Contains(found, false)
}

// parentStatusEntry is an entry of status.parents or status.ancestors.
type parentStatusEntry struct {
	Parent     parentReference    `json:"parentRef,omitzero"`
	Ancestor   parentReference    `json:"ancestorRef,omitzero"`
	Controller string             `json:"controllerName"`
	Conditions []metav1.Condition `json:"conditions"`
}

type parentReference struct {
	Group     string `json:"group"`
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	Section   string `json:"sectionName,omitempty"`
	Port      uint16 `json:"port,omitempty"`
}

// merge returns the status entries in have, with minato's own entries updated or removed as needed. It appends missing
// entries as long as the API's limit allows.
func (ps *parentStatuses) merge(have []json.RawMessage) ([]json.RawMessage, error) {
	merged := clearedList(have)
	found := make([]bool, len(ps.want))
	for _, rawEntry := range have {
		var entry parentStatusEntry
		if err := json.Unmarshal(rawEntry, &entry); err != nil {
			return nil, fmt.Errorf("decode the status: %w", err)
		}

		p := cmp.Or(entry.Parent, entry.Ancestor)
		parent := model.ParentRef{
			Group:   p.Group,
			Section: p.Section,
			Port:    p.Port,
			ObjectRef: model.ObjectRef{
				Kind:       p.Kind,
				ObjectName: model.ObjectName{Namespace: cmp.Or(p.Namespace, ps.Ref.Namespace), Name: p.Name},
			},
		}

		// Update only the entries that this process is responsible for. All others are copied unchanged.
		if entry.Controller == model.GatewayController && !ps.isDelegated(parent) {
			i := ps.indexOf(parent)
			if i < 0 || found[i] {
				continue // drop a stale or duplicate entry
			}
			found[i] = true
			conditions := mergeConditions(entry.Conditions, ps.want[i].Conditions, ps.Generation)
			if !reflect.DeepEqual(conditions, entry.Conditions) {
				rawEntry = ps.encodeEntry(parent, conditions)
			}
		}
		merged = append(merged, rawEntry)
	}

	for i, p := range ps.want {
		if !found[i] && len(merged) < ps.maxEntries() {
			merged = append(merged, ps.encodeEntry(p.Ref, mergeConditions(nil, p.Conditions, ps.Generation)))
		}
	}
	return merged, nil
}

func (ps *parentStatuses) encodeEntry(p model.ParentRef, conditions []metav1.Condition) json.RawMessage {
	entry := parentStatusEntry{
		Controller: model.GatewayController,
		Conditions: conditions,
		Parent: parentReference{
			Group:     p.Group,
			Kind:      p.Kind,
			Namespace: p.Namespace,
			Name:      p.Name,
			Section:   p.Section,
			Port:      p.Port,
		},
	}
	if ps.Ref.Kind == model.KindBackendTLSPolicy {
		entry.Ancestor = entry.Parent
		entry.Parent = parentReference{}
	}

	text, _ := json.Marshal(entry) // cannot fail: only strings, numbers and times
	return text
}
