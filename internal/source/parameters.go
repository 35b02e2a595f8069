package source

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/utils/ptr"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/nginx"
)

// This file reads spec.parameters of minato's own IngressClasses.

// ClassParametersRef returns the object in spec.parameters of an IngressClass, or the zero value if that field is not
// set.
func ClassParametersRef(class *networkingv1.IngressClass) model.ObjectRef {
	p := class.Spec.Parameters
	if p == nil {
		return model.ObjectRef{}
	}
	return model.ObjectRef{
		Kind:       schema.GroupKind{Group: ptr.Deref(p.APIGroup, ""), Kind: p.Kind}.String(),
		ObjectName: model.ObjectName{Namespace: ptr.Deref(p.Namespace, ""), Name: p.Name},
	}
}

// binaryDataProblem explains why a ConfigMap with binaryData cannot be used as parameters, or returns "" if it has no
// binaryData. kubectl puts files that are not UTF-8 into binaryData, and ignoring such a key could drop an access
// restriction.
func binaryDataProblem(configMap *corev1.ConfigMap) string {
	if len(configMap.BinaryData) == 0 {
		return ""
	}
	keys := slices.Collect(maps.Keys(configMap.BinaryData))
	return fmt.Sprintf("key %s is in binaryData; write it as UTF-8, in data", slices.Min(keys))
}

// parameterMap wraps the data of a ConfigMap for nginx.ParseParameters. Keys that conflict with minato's own flags are
// marked as ignored. problem says why the ConfigMap is unusable, if it is.
func (r AdminRestrictions) parameterMap(
	name model.ObjectName, data map[string]string, problem string,
) nginx.ParametersConfigMap {
	m := nginx.ParametersConfigMap{Name: name, Data: data, Problem: problem}
	if r.TrustsProxies {
		m.Ignored = []nginx.IgnoredKeys{nginx.IgnoreTrustedProxyKeys}
	}
	if r.ProxyProtocol {
		m.Ignored = append(m.Ignored, nginx.IgnoreHTTP3Key)
	}
	return m
}

// refreshClassParameters rebuilds the parameters of all served classes, and returns the classes whose parameters
// changed.
func (j *joiner) refreshClassParameters() (changed []model.ObjectName) {
	previous := j.parametersByClass
	j.parametersByClass = map[string]*model.ProxyConfig{}

	for name, class := range j.IngressClasses.byName {
		if !class.Served || !j.Restrictions.servesClass(class.Name) {
			continue
		}

		old, wasServed := previous[class.Name]
		var current *model.ProxyConfig
		switch {
		case class.parameters.Kind == ConfigMapKind.Name && wasServed && j.isConfigMapPending(class.parameters):
			// Keep the old settings until the new ConfigMap is loaded, so that the Ingresses do not briefly fail closed.
			defaults := j.buildClassParameters(&IngressClassObject{Name: class.Name})
			current = new(*cmp.Or(old, defaults))
			// List the new ConfigMap as a reference, so that it gets fetched.
			current.ReferencedConfigMaps = []model.ObjectName{class.parameters.ObjectName}
		case class.parameters != (model.ObjectRef{}):
			current = j.buildClassParameters(class)
		}

		// Keep the old pointer if nothing changed, because configurations are compared by pointer.
		if reflect.DeepEqual(old, current) {
			current = old
		} else {
			changed = append(changed, name)
		}
		j.parametersByClass[class.Name] = current
	}
	return changed
}

// isConfigMapPending reports whether ref is a valid ConfigMap name that has not been loaded yet.
func (j *joiner) isConfigMapPending(ref model.ObjectRef) bool {
	return !gateway.IsInvalidName(ref.ObjectName) && !j.IngressConfigMaps.isLoaded(ref.ObjectName)
}

// buildClassParameters builds the settings of one of minato's IngressClasses from the ConfigMap in its spec.parameters.
func (j *joiner) buildClassParameters(class *IngressClassObject) *model.ProxyConfig {
	ref := class.parameters
	// configMaps has at most one entry. Without one, the default settings apply.
	var configMaps []nginx.ParametersConfigMap
	if ref.Kind == ConfigMapKind.Name && ref.Namespace != "" {
		configMap := cmp.Or(j.IngressConfigMaps.byName[ref.ObjectName], MissingHeadersConfigMap(ref.ObjectName, nil))
		params := j.Restrictions.parameterMap(ref.ObjectName, configMap.data, configMap.binaryDataProblem)
		if configMap.isMissing {
			params.Problem = configMap.headersProblem
		}
		params.Ignored = append(params.Ignored, j.Restrictions.ignoredClassKeys(class.Name)...)
		configMaps = append(configMaps, params)
	}

	settings := nginx.ParseParameters(configMaps...)
	settings.Class = class.Name
	if !j.Restrictions.isPrimaryClass(class.Name) {
		settings.Placement = model.AtSharedAddress
	}
	switch {
	case ref.Kind == ConfigMapKind.Name && ref.Namespace == "": // its keys may restrict access
		settings.FailClosedSettings = append(settings.FailClosedSettings,
			fmt.Sprintf("ConfigMap %s (spec.parameters needs the scope Namespace and a namespace)", ref.Name))
	case len(configMaps) == 0 && ref.Kind != "":
		settings.Findings.Add(model.SettingIgnored.Findingf("spec.parameters of IngressClass %s has no effect, because "+
			"it names %s; it needs the kind ConfigMap, the scope Namespace and a namespace", class.Name, ref))
	}
	return settings
}

// isPrimaryClass reports whether the connection settings of a class take effect. minato's classes share one IP address,
// so only one of them can define these settings.
func (r AdminRestrictions) isPrimaryClass(class string) bool {
	return r.TakeOverAll || class == cmp.Or(r.IngressClass, model.DefaultIngressClass)
}

// ignoredClassKeys returns the parameter keys that have no effect for one of minato's IngressClasses.
func (r AdminRestrictions) ignoredClassKeys(class string) []nginx.IgnoredKeys {
	ignored := []nginx.IgnoredKeys{{Keys: model.InternalParameter, Reason: "it is only for Gateways"}}
	sharesAddress := func(other string) bool { return other != class && r.classPlacement(other) == model.AtSharedAddress }

	switch {
	case !r.isPrimaryClass(class):
		ignored = append(ignored, nginx.IgnoredKeys{
			Keys:   nginx.ClientConnectionParameters,
			Reason: "class " + model.DefaultIngressClass + " decides about the connections at the same address",
		})
	case slices.ContainsFunc(r.TakenOverClasses(), sharesAddress):
		ignored = append(ignored, nginx.IgnoredKeys{
			Keys:   "use-proxy-protocol",
			Reason: "a class that was taken over has the same address; start minato with --proxy-protocol RANGES",
		})
	}
	return ignored
}

// classParameters returns the settings of all served classes that have parameters, sorted by class name.
func (j *joiner) classParameters() []*model.ProxyConfig {
	var configs []*model.ProxyConfig
	for _, class := range slices.Sorted(maps.Keys(j.parametersByClass)) {
		if config := j.parametersByClass[class]; config != nil {
			configs = append(configs, config)
		}
	}
	return configs
}

// applyClassParameters applies the parameters of an Ingress's class, if there are any, to the Ingress. If the
// parameters are unusable, the Ingress fails closed.
func (j *joiner) applyClassParameters(ing *model.Ingress) {
	params := j.parametersByClass[ing.Class]
	ing.Parameters = params
	if params == nil {
		return
	}

	upstream := ing.Policy().Upstream.WithDefaultTimeouts(params.BackendTimeouts())
	if upstream != ing.Policy().Upstream {
		ing.EditPolicy().Upstream = upstream
	}

	ing.Findings.Add(params.Findings...)
	if len(params.FailClosedSettings) > 0 {
		reason := fmt.Sprintf("the parameters of IngressClass %s cannot be used: %s",
			ing.Class, strings.Join(params.FailClosedSettings, ", "))
		ing.EditProtection().ConfigMapReasons = []string{reason}
	}
}
