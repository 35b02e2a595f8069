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

// readGatewayInput ignores an object that does not fit the types. It comes from a definition that is not upstream's.
func readGatewayInput(u *unstructured.Unstructured) (_ *gateway.Object, misfit error) {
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
		all[k.Name] = new(objects(func(o *gateway.Object) model.ObjectName { return o.Ref.ObjectName }))
		all[k.Name].listed = true
	}
	return all
}

// RequireInitialList keeps all objects from the snapshots until each kind is listed.
func (all GatewayObjects) RequireInitialList() {
	for _, s := range all {
		s.listed = false
	}
}

// Replace makes a list the complete one of all kinds.
func (all GatewayObjects) Replace(list []*gateway.Object) {
	byKind := map[string][]*gateway.Object{}
	for _, o := range list {
		byKind[o.Ref.Kind] = append(byKind[o.Ref.Kind], o)
	}
	for kind, s := range all {
		s.Replace(byKind[kind])
	}
}

func (all GatewayObjects) markAllChanged() {
	for _, s := range all {
		s.markAllChanged()
	}
}

// CAObject is a ConfigMap that an object of the Gateway API names. It has the certificates of CAs, or the reason why it
// has none.
type CAObject struct {
	Name    model.ObjectName
	der     [][]byte
	problem string

	data    map[string]string // for those that name it as their parameters
	missing string            // why these cannot be read; empty if they can
}

// MissingCAConfigMap stands for a ConfigMap that does not exist, or that minato may not read. Then refused is the API's
// answer.
func MissingCAConfigMap(name model.ObjectName, refused error) *CAObject {
	why := whyMissing(refused, missingConfigMap)
	return &CAObject{Name: name, problem: why, missing: why}
}

// ConvertCAConfigMap converts a ConfigMap that has certificates in its key ca.crt.
func ConvertCAConfigMap(o *corev1.ConfigMap) *CAObject {
	out := &CAObject{Name: model.NameOf(o), data: o.Data, missing: binaryKeys(o)}
	text := withoutBOMs(append([]byte(o.Data["ca.crt"]), o.BinaryData["ca.crt"]...))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil {
			out.der = append(out.der, block.Bytes)
		}
	}
	if len(out.der) == 0 {
		out.problem = "its key ca.crt has no certificate in the format PEM"
	}
	return out
}

// touchGateways tells the graph which of the objects that it may refer to have changed. It must run before the other
// joins take these changes.
func (w *world) touchGateways() {
	touchAll(w.gateways, gateway.KindService, w.Services.changed)
	for name, old := range w.Slices.changed {
		if s := cmp.Or(old, w.Slices.known[name]); s != nil && s.Slice.ManagedBy == model.GatewayManager {
			w.gateways.Invalidate(model.ObjectRef{Kind: gateway.KindEndpoints, ObjectName: s.Service})
		}
	}
	touchAll(w.gateways, gateway.KindSecret, w.Secrets.changed)
	touchAll(w.gateways, gateway.KindNamespace, w.Namespaces.changed)
	touchAll(w.gateways, gateway.KindConfigMap, w.CAs.changes())
}

func touchAll[T any](g *gateway.Graph, kind string, changed map[model.ObjectName]T) {
	for name := range changed {
		g.Invalidate(model.ObjectRef{Kind: kind, ObjectName: name})
	}
}

// commitGateways writes no object before all kinds and the Secrets were read.
func (w *world) commitGateways(out *model.GatewayAPI) {
	for _, s := range w.GatewayAPI {
		if !s.listed || !w.Secrets.listed {
			return
		}
	}

	var unread []string
	for kind, s := range w.GatewayAPI {
		if s.refused {
			unread = append(unread, kind)
		}
		if len(s.changed) == 0 {
			continue
		}
		for name := range s.changes() {
			w.gateways.Set(model.ObjectRef{Kind: kind, ObjectName: name}, s.known[name])
		}
	}

	slices.Sort(unread)
	w.gateways.SetUnreadableKinds(unread)
	w.gateways.Commit(w.cluster(), out)
	if !out.Synced {
		out.Synced = true
		for name := range out.ConfigMaps.All() {
			out.Synced = out.Synced && (w.CAs.read(name) || w.Restrictions.TakeOverAll)
		}
	}
}

func (w *world) cluster() gateway.Cluster {
	return gateway.Cluster{
		Class:       w.Restrictions.GatewayClass,
		TakeOverAll: w.Restrictions.TakeOverAll,
		Service: func(name model.ServiceName) *model.Service {
			if o := w.Services.known[name]; o != nil {
				return &o.Service
			}
			return nil
		},
		HasProxyEndpoint: func(front model.ServiceName, port uint16) bool {
			r := w.services[front]
			return r != nil && slices.ContainsFunc(r.slices, func(s *SliceObject) bool {
				return s.Slice.ManagedBy == model.GatewayManager &&
					slices.ContainsFunc(s.Slice.Backends, func(b model.Backend) bool { return b.Addr.Port() == port })
			})
		},
		Certificate: func(name model.ObjectName) (*model.Certificate, string) {
			if s := w.Secrets.known[name]; s != nil {
				return s.Certificate, s.Problem
			}
			return nil, "there is no such Secret of the type kubernetes.io/tls"
		},
		CAs: func(name model.ObjectName) ([][]byte, string) {
			o := cmp.Or(w.CAs.known[name], MissingCAConfigMap(name, nil))
			return o.der, o.problem
		},
		Parameters: func(name model.ObjectName) (nginx.ParameterMap, bool) {
			o := cmp.Or(w.CAs.known[name], MissingCAConfigMap(name, nil))
			return w.Restrictions.parameterMap(name, o.data, o.missing), w.CAs.read(name)
		},
		HasUDPStream: func(port uint16) bool { return model.HasUDPStream(w.takenOver(), port) },
		NamespaceLabels: func(name string) map[string]string {
			return w.Namespaces.known[model.ObjectName{Name: name}].Labels
		},
	}
}

// gatewayObject identifies an object of the Gateway API for Events.
func gatewayObject(o *model.ObjectMeta) model.ConfigObject {
	return model.ConfigObject{APIVersion: model.GatewayGroup + "/v1", Kind: o.Ref.Kind, Name: o.Ref.ObjectName, UID: o.UID}
}
