package source

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// GatewayObjects has the objects of the Gateway API by their kinds. Until Await, a kind counts as listed, so a process
// that does not read it waits for nothing.
type GatewayObjects map[string]*Objects[*gateway.Object]

// ConvertGatewayObject converts an object of any of gateway.AllKinds.
func ConvertGatewayObject(u *unstructured.Unstructured) (*gateway.Object, error) {
	return gateway.Convert(u, ingress.RestrictsAccess)
}

// convertGatewayInput ignores an object that does not fit the types. It comes from a definition that is not upstream's.
func convertGatewayInput(u *unstructured.Unstructured) (_ *gateway.Object, misfit error) {
	switch o, err := ConvertGatewayObject(u); {
	case err != nil:
		return nil, err
	case o.Unknown != "":
		return o, errors.New(o.Unknown)
	default:
		return o, nil
	}
}

func newGatewayObjects() GatewayObjects {
	all := GatewayObjects{}
	for _, k := range gateway.AllKinds() {
		all[k.Name] = new(newObjects(func(o *gateway.Object) model.ObjectName { return o.Ref.ObjectName }))
		all[k.Name].listed = true
	}
	return all
}

// RequireInitialList keeps all objects from the snapshots until each kind is listed.
func (g GatewayObjects) RequireInitialList() {
	for _, s := range g {
		s.listed = false
	}
}

// Replace makes a list the complete one of all kinds.
func (g GatewayObjects) Replace(list []*gateway.Object) {
	byKind := map[string][]*gateway.Object{}
	for _, o := range list {
		byKind[o.Ref.Kind] = append(byKind[o.Ref.Kind], o)
	}
	for kind, s := range g {
		s.Replace(byKind[kind])
	}
}

func (g GatewayObjects) markAllChanged() {
	for _, s := range g {
		s.markAllChanged()
	}
}

// CAObject is a ConfigMap that an object of the Gateway API names. It has the certificates of CAs, or the reason why it
// has none.
type CAObject struct {
	Name        model.ObjectName
	certsDER    [][]byte
	certProblem string

	data        map[string]string // for those that name it as their parameters
	dataProblem string            // why these cannot be read; empty if they can
}

// MissingCAConfigMap stands for a ConfigMap that does not exist, or that minato may not read. Then refused is the API's
// answer.
func MissingCAConfigMap(name model.ObjectName, readErr error) *CAObject {
	reason := missingReason(readErr, reasonNoConfigMap)
	return &CAObject{Name: name, certProblem: reason, dataProblem: reason}
}

// ConvertCAConfigMap converts a ConfigMap that has certificates in its key ca.crt.
func ConvertCAConfigMap(configMap *corev1.ConfigMap) *CAObject {
	out := &CAObject{Name: model.NameOf(configMap), data: configMap.Data, dataProblem: binaryDataProblem(configMap)}
	text := stripBOMs(append([]byte(configMap.Data["ca.crt"]), configMap.BinaryData["ca.crt"]...))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil {
			out.certsDER = append(out.certsDER, block.Bytes)
		}
	}
	if len(out.certsDER) == 0 {
		out.certProblem = "its key ca.crt has no certificate in the format PEM"
	}
	return out
}

// invalidateGatewayRefs tells the graph which of the objects that it may refer to have changed. It must run before the other
// joins take these changes.
func (j *joiner) invalidateGatewayRefs() {
	invalidateAll(j.gateways, gateway.KindService, j.Services.changed)
	for name, old := range j.Slices.changed {
		if s := cmp.Or(old, j.Slices.byName[name]); s != nil && s.Slice.ManagedBy == model.GatewayManager {
			j.gateways.Invalidate(model.ObjectRef{Kind: gateway.KindEndpoints, ObjectName: s.Service})
		}
	}
	invalidateAll(j.gateways, gateway.KindSecret, j.Secrets.changed)
	invalidateAll(j.gateways, gateway.KindNamespace, j.Namespaces.changed)
	invalidateAll(j.gateways, gateway.KindConfigMap, j.CAs.takeChanges())
}

func invalidateAll[T any](g *gateway.Graph, kind string, changed map[model.ObjectName]T) {
	for name := range changed {
		g.Invalidate(model.ObjectRef{Kind: kind, ObjectName: name})
	}
}

// commitGateways writes no object before all kinds and the Secrets were read.
func (j *joiner) commitGateways(out *model.GatewayAPI) {
	for _, s := range j.GatewayAPI {
		if !s.listed || !j.Secrets.listed {
			return
		}
	}

	var forbiddenKinds []string
	for kind, s := range j.GatewayAPI {
		if s.forbidden {
			forbiddenKinds = append(forbiddenKinds, kind)
		}
		if len(s.changed) == 0 {
			continue
		}
		for name := range s.takeChanges() {
			j.gateways.Set(model.ObjectRef{Kind: kind, ObjectName: name}, s.byName[name])
		}
	}

	slices.Sort(forbiddenKinds)
	j.gateways.SetUnreadableKinds(forbiddenKinds)
	j.gateways.Commit(j.gatewayCluster(), out)
	if !out.Synced {
		out.Synced = true
		for name := range out.ConfigMaps.All() {
			out.Synced = out.Synced && (j.CAs.isLoaded(name) || j.Restrictions.TakeOverAll)
		}
	}
}

func (j *joiner) gatewayCluster() gateway.Cluster {
	return gateway.Cluster{
		Class:       j.Restrictions.GatewayClass,
		TakeOverAll: j.Restrictions.TakeOverAll,
		Service: func(name model.ServiceName) *model.Service {
			if o := j.Services.byName[name]; o != nil {
				return &o.Service
			}
			return nil
		},
		HasProxyEndpoint: func(proxyService model.ServiceName, port uint16) bool {
			r := j.services[proxyService]
			return r != nil && slices.ContainsFunc(r.slices, func(s *SliceObject) bool {
				return s.Slice.ManagedBy == model.GatewayManager &&
					slices.ContainsFunc(s.Slice.Backends, func(b model.Backend) bool { return b.Addr.Port() == port })
			})
		},
		Certificate: func(name model.ObjectName) (*model.Certificate, string) {
			if s := j.Secrets.byName[name]; s != nil {
				return s.Certificate, s.Problem
			}
			return nil, "there is no such Secret of the type kubernetes.io/tls"
		},
		CAs: func(name model.ObjectName) ([][]byte, string) {
			o := cmp.Or(j.CAs.byName[name], MissingCAConfigMap(name, nil))
			return o.certsDER, o.certProblem
		},
		Parameters: func(name model.ObjectName) (nginx.ParameterMap, bool) {
			o := cmp.Or(j.CAs.byName[name], MissingCAConfigMap(name, nil))
			return j.Restrictions.parameterMap(name, o.data, o.dataProblem), j.CAs.isLoaded(name)
		},
		HasUDPStream: func(port uint16) bool { return model.HasUDPStream(j.takenOverConfigs(), port) },
		NamespaceLabels: func(name string) map[string]string {
			return j.Namespaces.byName[model.ObjectName{Name: name}].Labels
		},
	}
}

// gatewayEventObject identifies an object of the Gateway API for Events.
func gatewayEventObject(o *model.ObjectMeta) model.ConfigObject {
	return model.ConfigObject{APIVersion: model.GatewayGroup + "/v1", Kind: o.Ref.Kind, Name: o.Ref.ObjectName, UID: o.UID}
}
