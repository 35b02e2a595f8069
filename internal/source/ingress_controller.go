package source

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// This file finds the ConfigMap of an ingress-nginx whose class is taken over. Whoever writes that ConfigMap chooses a
// server that sees the headers of all requests. So it counts only in a namespace that an administrator has chosen.

// standardConfigMap is that of ingress-nginx's own manifests, and of its Helm chart as the documentation installs it.
var standardConfigMap = model.ObjectName{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"}

const (
	helmInstanceLabel       = "app.kubernetes.io/instance"
	helmNamespaceAnnotation = "meta.helm.sh/release-namespace"
	configMapFlagHint       = "name the ConfigMap of ingress-nginx with --take-over-configmap NAMESPACE/NAME, or give " +
		"that flag the value none"
)

// defaultConfigMapQueries finds the ConfigMaps of the usual installations.
var defaultConfigMapQueries = []Query{
	{Namespace: standardConfigMap.Namespace}, {Name: standardConfigMap.Name},
	{Labels: "app.kubernetes.io/name=ingress-nginx"},
	{Labels: "app.kubernetes.io/component=controller"}, // charts under other names, such as that of RKE2
	{Namespace: "ingress", Name: "nginx-load-balancer-microk8s-conf"},
}

// NginxConfigMapQueries returns the lists of ConfigMaps that the classes which are taken over need.
func (r AdminRestrictions) NginxConfigMapQueries() (queries []Query) {
	classes := r.TakenOverClasses()
	if r.TakeOverAll {
		classes = append(slices.Sorted(maps.Keys(r.ConfigMaps())), "")
	}
	for _, class := range classes {
		for _, q := range r.configMapQueries(class) {
			if !slices.Contains(queries, q) {
				queries = append(queries, q)
			}
		}
	}
	return queries
}

func (r AdminRestrictions) configMapQueries(class string) []Query {
	switch name, named := r.ClassConfigMap(class); {
	case !named:
		return defaultConfigMapQueries
	case gateway.IsInvalidName(name): // also "none"
		return nil
	default:
		return []Query{QueryByName(name)}
	}
}

// NginxConfigMap is a ConfigMap that may be that of ingress-nginx.
type NginxConfigMap struct {
	Name            model.ObjectName
	labels          map[string]string
	global          *nginx.GlobalConfig
	forbiddenReason string // the API's answer, if this stands for a list that may not be read
}

// ConvertNginxConfigMap converts an API object. It is pure.
func ConvertNginxConfigMap(configMap *corev1.ConfigMap) *NginxConfigMap {
	return &NginxConfigMap{Name: model.NameOf(configMap), labels: configMap.Labels, global: nginx.ParseConfigMap(model.NameOf(configMap), configMap.Data)}
}

// controllerState has what is known about the controllers whose classes are taken over.
type controllerState struct {
	lists           map[Query]*Objects[*NginxConfigMap]
	synced          bool                        // all lists
	byClass         map[string]controllerConfig // until a list or a class changes
	previousByClass map[string]controllerConfig // byClass before that change
	// by class; like ingress-nginx, minato keeps the settings of a deleted ConfigMap
	lastGlobalByClass map[string]*nginx.GlobalConfig
}

// controllerConfig is the result for a class.
type controllerConfig struct {
	global *nginx.GlobalConfig // nil: it has no ConfigMap
	// settings are global with the flags and the defaults of the class; nil while the ConfigMaps are not read.
	settings      *nginx.GlobalConfig
	unknownReason string // why its settings are not known, with advice
	warning       string
}

// NginxConfigMaps returns the ConfigMaps of one of the Policy's NginxConfigMapQueries.
func (b *Batch) NginxConfigMaps(q Query) *Objects[*NginxConfigMap] {
	c := &b.controllers
	if c.lists[q] == nil {
		c.lists[q] = new(newObjects(func(m *NginxConfigMap) model.ObjectName { return m.Name }))
	}
	return c.lists[q]
}

// forbiddenNginxConfigMap is the stand-in for a list of ConfigMaps that may not be read.
func forbiddenNginxConfigMap(_ model.ObjectName, readErr error) *NginxConfigMap {
	return &NginxConfigMap{forbiddenReason: readErr.Error()}
}

// nginxConfigMapsListed reports whether all lists of ConfigMaps have been read.
func (j *joiner) nginxConfigMapsListed() bool {
	return !slices.ContainsFunc(j.Restrictions.NginxConfigMapQueries(), func(q Query) bool {
		return !j.NginxConfigMaps(q).listed
	})
}

// refreshControllers reports whether the settings of a class that is taken over have changed. The lists also have
// ConfigMaps of other programs, whose changes must not cost all Ingresses.
func (j *joiner) refreshControllers(classes, configMaps, secrets func(model.ObjectName) bool) (changed bool) {
	c := &j.controllers
	stale := c.invalidateSettings(classes, configMaps, secrets)
	if !c.synced && j.nginxConfigMapsListed() {
		c.synced, changed = true, true
	}

	for _, list := range c.lists {
		stale = len(list.changed) > 0 || stale
		list.consumeAll()
	}

	if stale {
		c.previousByClass = c.byClass
		c.byClass = nil
		for class, was := range c.previousByClass {
			changed = j.controllerForClass(class) != was || changed
		}
	}
	return changed && (len(c.lists) > 0 || j.Restrictions.TakeOverClass != "")
}

// joinController gives an Ingress that is taken over the protection in the ConfigMap of its controller.
func (j *joiner) joinController(ing *model.Ingress) {
	c := j.controllerForClass(ing.Class)
	if other := j.IngressClasses.byName[model.ObjectName{Name: ing.SpecClassName}]; other != nil && !other.Served {
		c = j.controllerForConflictingClasses(ing.Class, ing.SpecClassName)
	}

	ingress.ReparseAnnotations(ing, c.settings)
	ing.AllowTargetPorts = !j.Restrictions.TakeOverAll || (c.settings != nil && !c.settings.MaybeOtherController)
	ing.FromOtherController = !ing.AllowTargetPorts || isOtherController(j.controllerName(ing.Class))
	if c.warning != "" {
		ing.Findings.Add(model.ConfigMapUnusable.Findingf("%s", c.warning))
	}
	if c.unknownReason != "" {
		ing.EditProtection().ConfigMapReasons = []string{c.unknownReason}
	}
	if c.settings == nil {
		return
	}

	ing.TakenOverConfig = &c.settings.ProxyConfig
	access, closed := c.settings.EffectiveAccess(ing.Policy().Access, ing.Overrides)
	if access != ing.Policy().Access {
		ing.EditPolicy().Access = access
	}

	if len(closed) > 0 {
		where := "its class"
		if c.global != nil {
			where = "ConfigMap " + c.global.ConfigMap.String()
		}
		ing.EditProtection().ConfigMapReasons = []string{fmt.Sprintf("minato cannot give the protection that these keys of %s "+
			"ask for: %s; remove them if everybody may have access", where, strings.Join(closed, ", "))}
	}

	if j.Restrictions.TrustsProxies { // minato's own flags decide
		return
	}

	everybody := func(p netip.Prefix) bool { return p.Bits() == 0 }
	a := ing.Policy().Access
	e := ing.TakenOverConfig.TrustedProxies
	if a != nil &&
		len(a.Allow)+len(a.Deny) > 0 && e.UseRealIP &&
		slices.ContainsFunc(e.Ranges, everybody) {
		ing.Findings.Add(model.ProtectionWeak.Sharedf("as in ingress-nginx, any client can pass its lists of addresses with "+
			"the header %s; set proxy-real-ip-cidr to the addresses of the proxies in front", e.ForwardedForHeader))
	}
}

// controllerForConflictingClasses is for an Ingress whose annotation and field name different classes. ingress-nginx follows the
// field, whose controller may be one for internal clients.
func (j *joiner) controllerForConflictingClasses(annotation, field string) controllerConfig {
	conflict := fmt.Sprintf("annotation %s names class %q, but ingress-nginx follows spec.ingressClassName %q",
		ingress.ClassAnnotation, annotation, field)
	if !j.Restrictions.TakeOverAll && !j.Restrictions.TakesOver(field) {
		return controllerConfig{unknownReason: conflict + ", which is not taken over; remove one of the two"}
	}
	c := j.controllerForClass(field)
	if j.Restrictions.TakeOverAll && c.warning == "" {
		c.warning = conflict + "; remove one of the two, or take over both classes"
	}
	return c
}

func (j *joiner) controllerForClass(class string) controllerConfig {
	c := &j.controllers
	if !c.synced {
		return controllerConfig{unknownReason: "the ConfigMap of ingress-nginx has not been read yet"}
	}

	found, ok := c.byClass[class]
	if ok {
		return found
	}
	if c.byClass == nil {
		c.byClass = map[string]controllerConfig{}
	}

	found = j.findController(class)
	if was := c.previousByClass[class]; was.settings != nil && was.global == found.global {
		found.settings = was.settings
	} else {
		found.settings = j.buildClassSettings(class, found.global)
	}

	c.byClass[class] = found
	if found.unknownReason == "" {
		c.lastGlobalByClass[class] = found.global
	}
	return found
}

func (j *joiner) findController(class string) controllerConfig {
	all := map[model.ObjectName]*NginxConfigMap{}
	for _, q := range j.Restrictions.configMapQueries(class) {
		maps.Copy(all, j.NginxConfigMaps(q).byName)
	}

	if m := all[model.ObjectName{}]; m != nil {
		if j.Restrictions.TakeOverAll { // minato's own account may be able to
			return controllerConfig{warning: "the ConfigMap of ingress-nginx may protect or close this Ingress, but it cannot be " +
				"read: " + m.forbiddenReason}
		}
		return controllerConfig{unknownReason: fmt.Sprintf("minato may not read the ConfigMap of ingress-nginx, which may ask for "+
			"protection (%s); allow it, or %s", m.forbiddenReason, configMapFlagHint)}
	}

	last := j.controllers.lastGlobalByClass[class]
	name, named := j.Restrictions.ClassConfigMap(class)
	var found controllerConfig
	if m := all[name]; m != nil {
		found.global = m.global
	} else if !named {
		found = chooseConfigMap(class, j.IngressClasses.byName[model.ObjectName{Name: class}], all, last)
	}

	switch {
	case found.global != nil || found.unknownReason != "":
	case last != nil && len(last.AccessControlKeys) > 0 && all[last.ConfigMap] == nil:
		found.global, found.warning = last, fmt.Sprintf("ConfigMap %s of ingress-nginx is gone, and its protection (%s) "+
			"lasts only until minato restarts; create it again", last.ConfigMap, strings.Join(last.AccessControlKeys, ", "))
	case name != (model.ObjectName{}):
		found.unknownReason = fmt.Sprintf("there is no ConfigMap %s, which --take-over-configmap names; create it, or give "+
			"that flag the value none", name)
	}
	return found
}

// otherControllerPattern matches spec.controller of other programs. That of ingress-nginx can be any name.
var otherControllerPattern = regexp.MustCompile(
	`traefik|haproxy|kong|contour|apisix|higress|ambassador|istio|cilium|\.aws/|azure|f5\.com|^nginx\.org/`)

func isOtherController(name string) bool {
	return otherControllerPattern.MatchString(name) && !strings.Contains(name, "ingress-nginx")
}

// chooseConfigMap finds the ConfigMap of a class. c is nil if there is no such IngressClass, and last if no ConfigMap
// was found before.
func chooseConfigMap(class string, c *IngressClassObject, all map[model.ObjectName]*NginxConfigMap,
	last *nginx.GlobalConfig) controllerConfig {
	c = cmp.Or(c, &IngressClassObject{})
	if isOtherController(c.controller) {
		return controllerConfig{}
	}

	standard := c.controller == "k8s.io/ingress-nginx" || (c.controller == "" && class == "nginx")
	var certain, trusted, others, otherReleases []*nginx.GlobalConfig
	for _, name := range slices.SortedFunc(maps.Keys(all), model.ObjectName.Compare) {
		m := all[name]
		g := m.global
		release := m.labels[helmInstanceLabel]
		switch {
		case !strings.Contains(fmt.Sprint(name, m.labels), "nginx"):
		case len(g.AccessControlKeys)+len(g.ClientIPKeys) == 0 && !strings.HasSuffix(name.Name, "controller"):
		case c.releaseName != "" && release != "" && release != c.releaseName:
			otherReleases = append(otherReleases, g)
		case name.Namespace == c.releaseNamespace:
			certain = append(certain, g)
		case c.releaseNamespace != "":
			others = append(others, g)
		case last != nil && name == last.ConfigMap, standard && name == standardConfigMap:
			certain = append(certain, g)
		case name.Namespace == standardConfigMap.Namespace, name.Namespace == "kube-system":
			trusted = append(trusted, g)
		default:
			others = append(others, g)
		}
	}

	if len(certain) > 0 {
		trusted = certain
		others = nil
	}

	switch {
	case len(trusted) > 1:
		trusted, others = nil, append(trusted, others...)
	case len(trusted) == 0 && last == nil && c.releaseNamespace == "": // the label of the class may not be that of a release
		others = append(others, otherReleases...)
	}

	var doubtful []string
	for _, g := range others {
		if len(g.AccessControlKeys) > 0 {
			doubtful = append(doubtful, fmt.Sprintf("%s (%s)", g.ConfigMap, strings.Join(g.AccessControlKeys, ", ")))
		}
	}

	switch {
	case len(doubtful) > 0:
		return controllerConfig{unknownReason: fmt.Sprintf("minato cannot tell whether the protection in ConfigMap %s is for class "+
			"%q; %s", ingress.SummarizeNames(doubtful), class, configMapFlagHint)}
	case len(trusted) > 0:
		return controllerConfig{global: trusted[0]}
	}
	return controllerConfig{}
}
