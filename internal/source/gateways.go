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

// GatewayObjects holds the Gateway API objects by kind. By default, snapshots do not wait for these objects, because
// not every process reads them. A process that does calls RequireInitialList.
type GatewayObjects map[string]*Objects[*gateway.Object]

// ConvertGatewayObject converts an object whose kind is one of gateway.AllKinds.
func ConvertGatewayObject(u *unstructured.Unstructured) (*gateway.Object, error) {
	return gateway.Convert(u, ingress.RestrictsAccess)
}

// convertGatewayInput converts a Gateway API object. It returns nil and an error if the object does not fit the Go
// types, which happens with a CRD other than the upstream one. If the object only has unknown fields, it returns both
// the object and an error that names them.
func convertGatewayInput(u *unstructured.Unstructured) (*gateway.Object, error) {
	obj, err := ConvertGatewayObject(u)
	if err != nil {
		return nil, err
	}
	if obj.UnknownFields != "" {
		return obj, errors.New(obj.UnknownFields)
	}
	return obj, nil
}

func newGatewayObjects() GatewayObjects {
	byKind := GatewayObjects{}
	for _, kind := range gateway.AllKinds() {
		objects := newObjects(func(o *gateway.Object) model.ObjectName { return o.Ref.ObjectName })
		objects.isListed = true
		byKind[kind.Name] = &objects
	}
	return byKind
}

// RequireInitialList keeps all Gateway API objects out of snapshots until every kind has been listed.
func (g GatewayObjects) RequireInitialList() {
	for _, objects := range g {
		objects.isListed = false
	}
}

// Replace replaces the objects of all kinds with list.
func (g GatewayObjects) Replace(list []*gateway.Object) {
	byKind := map[string][]*gateway.Object{}
	for _, obj := range list {
		byKind[obj.Ref.Kind] = append(byKind[obj.Ref.Kind], obj)
	}

	for kind, objects := range g {
		objects.Replace(byKind[kind])
	}
}

func (g GatewayObjects) markAllChanged() {
	for _, objects := range g {
		objects.markAllChanged()
	}
}

// GatewayConfigMap is a ConfigMap that a Gateway API object refers to, for CA certificates, parameters or the
// protection of a route.
type GatewayConfigMap struct {
	Name        model.ObjectName
	certsDER    [][]byte
	certProblem string // why there are no certificates

	data        map[string]string // the raw data, in case a parametersRef names the ConfigMap
	dataProblem string            // why data is unusable; empty if it is usable

	protection nginx.Protection // in case an ExtensionRef filter names the ConfigMap
}

// MissingGatewayConfigMap returns a placeholder for an unavailable ConfigMap. readErr says why minato cannot read
// the ConfigMap, and is nil if the ConfigMap does not exist.
func MissingGatewayConfigMap(name model.ObjectName, readErr error) *GatewayConfigMap {
	reason := missingReason(readErr, reasonNoConfigMap)
	return &GatewayConfigMap{
		Name:        name,
		certProblem: reason,
		dataProblem: reason,
		protection:  nginx.Protection{Problem: reason},
	}
}

// ConvertGatewayConfigMap converts a ConfigMap for all three uses. It skips invalid certificates in the key ca.crt.
func ConvertGatewayConfigMap(configMap *corev1.ConfigMap) *GatewayConfigMap {
	out := &GatewayConfigMap{
		Name:        model.NameOf(configMap),
		data:        configMap.Data,
		dataProblem: binaryDataProblem(configMap),
	}

	out.protection = nginx.Protection{Problem: out.dataProblem}
	if out.dataProblem == "" {
		out.protection = nginx.ParseProtection(configMap.Namespace, configMap.Data)
	}

	caPEM := append([]byte(configMap.Data["ca.crt"]), configMap.BinaryData["ca.crt"]...)
	caPEM = stripBOMs(caPEM)
	for block, rest := pem.Decode(caPEM); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil {
			out.certsDER = append(out.certsDER, block.Bytes)
		}
	}

	if len(out.certsDER) == 0 {
		out.certProblem = "its key ca.crt has no certificate in the format PEM"
	}
	return out
}

// invalidateGatewayRefs tells the gateway graph which Services, Secrets, Namespaces and ConfigMaps have changed,
// because Gateways and routes may refer to them. It must run first in commit, since the later steps clear the lists of
// changes.
func (j *joiner) invalidateGatewayRefs() {
	invalidateAll(j.gateways, gateway.KindService, j.Services.changed)

	// Among EndpointSlices, only those that minato writes for Gateways matter.
	for name, old := range j.EndpointSlices.changed {
		slice := cmp.Or(old, j.EndpointSlices.byName[name])
		if slice != nil && slice.Slice.ManagedBy == model.GatewayManager {
			j.gateways.Invalidate(model.ObjectRef{Kind: gateway.KindEndpoints, ObjectName: slice.Service})
		}
	}

	invalidateAll(j.gateways, gateway.KindSecret, j.Secrets.changed)
	invalidateAll(j.gateways, gateway.KindPasswordSecret, j.PasswordSecrets.changed)
	invalidateAll(j.gateways, gateway.KindNamespace, j.Namespaces.changed)
	invalidateAll(j.gateways, gateway.KindConfigMap, j.GatewayConfigMaps.takeChanges())
}

// invalidateAll invalidates every changed object of one kind in graph.
func invalidateAll[T any](graph *gateway.Graph, kind string, changed map[model.ObjectName]T) {
	for name := range changed {
		graph.Invalidate(model.ObjectRef{Kind: kind, ObjectName: name})
	}
}

// commitGateways writes the changed Gateway API objects to out. It does nothing until all Gateway API kinds and the
// Secrets have been listed.
func (j *joiner) commitGateways(out *model.GatewayAPI) {
	for _, objects := range j.GatewayAPI {
		if !objects.isListed || !j.Secrets.isListed {
			return
		}
	}

	var forbiddenKinds []string
	for kind, objects := range j.GatewayAPI {
		if objects.isForbidden {
			forbiddenKinds = append(forbiddenKinds, kind)
		}
		if len(objects.changed) == 0 {
			continue
		}
		for name := range objects.takeChanges() {
			j.gateways.Set(model.ObjectRef{Kind: kind, ObjectName: name}, objects.byName[name])
		}
	}
	slices.Sort(forbiddenKinds)
	j.gateways.SetUnreadableKinds(forbiddenKinds)

	j.gateways.Commit(j.gatewayLookups(), out)

	if !out.Synced {
		out.Synced = j.Restrictions.TakeOverAll || j.gatewayRefsLoaded(out)
	}
}

// gatewayRefsLoaded reports whether every ConfigMap and password Secret that api refers to has been loaded.
func (j *joiner) gatewayRefsLoaded(api *model.GatewayAPI) bool {
	for name := range api.ConfigMaps.All() {
		if !j.GatewayConfigMaps.isLoaded(name) {
			return false
		}
	}
	for name := range api.PasswordSecrets.All() {
		if !j.PasswordSecrets.isLoaded(name) {
			return false
		}
	}
	return true
}

// reasonNotLoaded is the problem of an object that a route has only just begun to refer to.
const reasonNotLoaded = "minato has not read it yet"

// gatewayLookups returns the functions with which package gateway looks up objects outside the Gateway API.
func (j *joiner) gatewayLookups() gateway.Cluster {
	return gateway.Cluster{
		Class:              j.Restrictions.GatewayClass,
		AnalyzeAllGateways: j.Restrictions.TakeOverAll,
		Service: func(name model.ServiceName) *model.Service {
			if svc := j.Services.byName[name]; svc != nil {
				return &svc.Service
			}
			return nil
		},
		HasProxyEndpoint: j.hasProxyEndpoint,
		Certificate: func(name model.ObjectName) (*model.Certificate, string) {
			if secret := j.Secrets.byName[name]; secret != nil {
				return secret.Certificate, secret.Problem
			}
			return nil, "there is no such Secret of the type kubernetes.io/tls"
		},
		CAs: func(name model.ObjectName) ([][]byte, string) {
			configMap := cmp.Or(j.GatewayConfigMaps.byName[name], MissingGatewayConfigMap(name, nil))
			return configMap.certsDER, configMap.certProblem
		},
		Parameters: func(name model.ObjectName) (nginx.ParametersConfigMap, bool) {
			configMap := cmp.Or(j.GatewayConfigMaps.byName[name], MissingGatewayConfigMap(name, nil))
			return j.Restrictions.parameterMap(name, configMap.data, configMap.dataProblem), j.GatewayConfigMaps.isLoaded(name)
		},
		Protection: func(name model.ObjectName) nginx.Protection {
			if !j.GatewayConfigMaps.isLoaded(name) {
				return nginx.Protection{Problem: reasonNotLoaded}
			}
			return cmp.Or(j.GatewayConfigMaps.byName[name], MissingGatewayConfigMap(name, nil)).protection
		},
		Users: func(name model.ObjectName, keyPerUser bool) gateway.Users {
			if !j.PasswordSecrets.isLoaded(name) {
				return gateway.Users{Problem: reasonNotLoaded}
			}
			return j.lookupUsers(name, keyPerUser)
		},
		IsLoaded: func(ref model.ObjectRef) bool {
			if ref.Kind == gateway.KindPasswordSecret {
				return j.PasswordSecrets.isLoaded(ref.ObjectName)
			}
			return j.GatewayConfigMaps.isLoaded(ref.ObjectName)
		},
		HasUDPStream: func(port uint16) bool {
			return model.HasUDPStream(j.takenOverConfigs(), port)
		},
		NamespaceLabels: func(name string) map[string]string {
			return j.Namespaces.byName[model.ObjectName{Name: name}].Labels
		},
	}
}

// hasProxyEndpoint reports whether the Service of a Gateway has an endpoint on port, in an EndpointSlice that minato
// manages.
func (j *joiner) hasProxyEndpoint(service model.ServiceName, port uint16) bool {
	rec := j.services[service]
	if rec == nil {
		return false
	}

	hasPort := func(b model.Backend) bool { return b.Addr.Port() == port }
	for _, s := range rec.slices {
		if s.Slice.ManagedBy == model.GatewayManager && slices.ContainsFunc(s.Slice.Backends, hasPort) {
			return true
		}
	}
	return false
}

// gatewayEventRef returns the reference by which Events identify a Gateway API object.
func gatewayEventRef(meta *model.ObjectMeta) model.ConfigObject {
	return model.ConfigObject{
		APIVersion: model.GatewayGroup + "/v1",
		Kind:       meta.Ref.Kind,
		Name:       meta.Ref.ObjectName,
		UID:        meta.UID,
	}
}
