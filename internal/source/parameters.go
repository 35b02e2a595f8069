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

// ClassParametersRef returns the object that an IngressClass names as its parameters; zero if it names none.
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

// binaryDataProblem says why a ConfigMap with binaryData cannot be parameters; empty if it has none. kubectl puts a file there
// that is not UTF-8, and the key may be one that protects.
func binaryDataProblem(configMap *corev1.ConfigMap) string {
	if len(configMap.BinaryData) == 0 {
		return ""
	}
	return fmt.Sprintf("key %s is in binaryData; write it as UTF-8, in data",
		slices.Min(slices.Collect(maps.Keys(configMap.BinaryData))))
}

// parameterMap returns a ConfigMap with parameters, or with the problem that it has none.
func (r AdminRestrictions) parameterMap(
	name model.ObjectName, data map[string]string, problem string,
) nginx.ParameterMap {
	m := nginx.ParameterMap{Name: name, Data: data, Problem: problem}
	if r.TrustsProxies {
		m.Ignored = []nginx.IgnoredKeys{nginx.IgnoreTrustedProxyKeys}
	}
	if r.ProxyProtocol {
		m.Ignored = append(m.Ignored, nginx.IgnoreHTTP3Key)
	}
	return m
}

// refreshParameters reads the parameters of the served classes again, and returns the classes whose settings differ.
func (j *joiner) refreshParameters() (changed []model.ObjectName) {
	before := j.parametersByClass
	j.parametersByClass = map[string]*model.ProxyConfig{}
	for name, c := range j.IngressClasses.byName {
		if !c.Served || !j.Restrictions.servesClass(c.Name) {
			continue
		}

		old, served := before[c.Name]
		var now *model.ProxyConfig
		if c.parameters.Kind == ConfigMapKind.Name && served && j.isConfigMapPending(c.parameters) {
			// The Ingresses must not close for the moment between new parameters and their ConfigMap.
			now = new(*cmp.Or(old, j.buildParameters(&IngressClassObject{Name: c.Name})))
			now.ReferencedConfigMaps = []model.ObjectName{c.parameters.ObjectName}
		} else if c.parameters != (model.ObjectRef{}) {
			now = j.buildParameters(c)
		}

		if reflect.DeepEqual(old, now) {
			now = old
		} else {
			changed = append(changed, name)
		}
		j.parametersByClass[c.Name] = now
	}
	return changed
}

func (j *joiner) isConfigMapPending(ref model.ObjectRef) bool {
	return !gateway.IsInvalidName(ref.ObjectName) && !j.Headers.isLoaded(ref.ObjectName)
}

// buildParameters returns the settings of a class.
func (j *joiner) buildParameters(c *IngressClassObject) *model.ProxyConfig {
	p := j.Restrictions
	to := c.parameters
	main := p.TakeOverAll || c.Name == cmp.Or(p.IngressClass, DefaultIngressClass)
	var all []nginx.ParameterMap
	if to.Kind == ConfigMapKind.Name && to.Namespace != "" {
		found := cmp.Or(j.Headers.byName[to.ObjectName], MissingHeadersConfigMap(to.ObjectName, nil))
		m := p.parameterMap(to.ObjectName, found.data, found.binaryDataProblem)
		if found.missing {
			m.Problem = found.problem
		}

		m.Ignored = append(m.Ignored, nginx.IgnoredKeys{Keys: model.InternalParameter, Reason: "it is only for Gateways"})
		shares := func(class string) bool { return class != c.Name && p.classPlacement(class) == model.AtSharedAddress }
		if !main {
			m.Ignored = append(m.Ignored, nginx.IgnoredKeys{
				Keys:   nginx.ConnectionKeys,
				Reason: "class " + DefaultIngressClass + " decides about the connections at the same address",
			})
		} else if slices.ContainsFunc(p.TakenOverClasses(), shares) {
			m.Ignored = append(m.Ignored, nginx.IgnoredKeys{
				Keys:   "use-proxy-protocol",
				Reason: "a class that was taken over has the same address; start minato with --proxy-protocol RANGES",
			})
		}
		all = append(all, m)
	}

	settings := nginx.ParseParameters(all...)
	settings.Class = c.Name
	if !main {
		settings.Placement = model.AtSharedAddress
	}
	if len(all) == 0 && to.Kind != "" {
		settings.Findings.Add(model.SettingIgnored.Findingf("spec.parameters of IngressClass %s has no effect, because "+
			"it names %s; it needs the kind ConfigMap, the scope Namespace and a namespace", c.Name, to))
	}
	return settings
}

// classParameters returns the settings of the served classes that have parameters, sorted.
func (j *joiner) classParameters() (configs []*model.ProxyConfig) {
	for _, class := range slices.Sorted(maps.Keys(j.parametersByClass)) {
		if c := j.parametersByClass[class]; c != nil {
			configs = append(configs, c)
		}
	}
	return configs
}

// joinParameters gives an Ingress the parameters of its class, which may have none.
func (j *joiner) joinParameters(ing *model.Ingress) {
	c := j.parametersByClass[ing.Class]
	ing.Parameters = c
	if c == nil {
		return
	}
	if u := ing.Policy().Upstream.WithDefaultTimeouts(c.BackendTimeouts()); u != ing.Policy().Upstream {
		ing.EditPolicy().Upstream = u
	}

	ing.Findings.Add(c.Findings...)
	if len(c.FailClosedSettings) > 0 {
		ing.EditProtection().ConfigMapReasons = []string{fmt.Sprintf("the parameters of IngressClass %s cannot be used: %s",
			ing.Class,
			strings.Join(c.FailClosedSettings, ", "))}
	}
}
