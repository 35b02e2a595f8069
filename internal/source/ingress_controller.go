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
	labelInstance       = "app.kubernetes.io/instance"
	annotationNamespace = "meta.helm.sh/release-namespace"
	nameTheConfigMap    = "name the ConfigMap of ingress-nginx with --take-over-configmap NAMESPACE/NAME, or give " +
		"that flag the value none"
)

// search finds the ConfigMaps of the usual installations.
var search = []Query{
	{Namespace: standardConfigMap.Namespace}, {Name: standardConfigMap.Name},
	{Labels: "app.kubernetes.io/name=ingress-nginx"},
	{Labels: "app.kubernetes.io/component=controller"}, // charts under other names, such as that of RKE2
	{Namespace: "ingress", Name: "nginx-load-balancer-microk8s-conf"},
}

// NginxConfigMapQueries returns the lists of ConfigMaps that the classes which are taken over need.
func (p AdminRestrictions) NginxConfigMapQueries() (all []Query) {
	classes := p.TakenOverClasses()
	if p.TakeOverAll {
		classes = append(slices.Sorted(maps.Keys(p.ConfigMaps())), "")
	}
	for _, class := range classes {
		for _, q := range p.queriesOf(class) {
			if !slices.Contains(all, q) {
				all = append(all, q)
			}
		}
	}
	return all
}

func (p AdminRestrictions) queriesOf(class string) []Query {
	switch name, named := p.ClassConfigMap(class); {
	case !named:
		return search
	case gateway.IsInvalidName(name): // also "none"
		return nil
	default:
		return []Query{QueryByName(name)}
	}
}

// NginxConfigMap is a ConfigMap that may be that of ingress-nginx.
type NginxConfigMap struct {
	Name    model.ObjectName
	labels  map[string]string
	global  *nginx.GlobalConfig
	refused string // the API's answer, if this stands for a list that may not be read
}

// ConvertNginxConfigMap converts an API object. It is pure.
func ConvertNginxConfigMap(o *corev1.ConfigMap) *NginxConfigMap {
	return &NginxConfigMap{Name: model.NameOf(o), labels: o.Labels, global: nginx.ParseConfigMap(model.NameOf(o), o.Data)}
}

// controllers has what is known about the controllers whose classes are taken over.
type controllers struct {
	lists   map[Query]*Objects[*NginxConfigMap]
	read    bool                  // all lists
	byClass map[string]controller // until a list or a class changes
	before  map[string]controller // byClass before that change
	// by class; like ingress-nginx, minato keeps the settings of a deleted ConfigMap
	last map[string]*nginx.GlobalConfig
}

// controller is the result for a class.
type controller struct {
	global *nginx.GlobalConfig // nil: it has no ConfigMap
	// settings are global with the flags and the defaults of the class; nil while the ConfigMaps are not read.
	settings *nginx.GlobalConfig
	unknown  string // why its settings are not known, with advice
	warning  string
}

// NginxConfigMaps returns the ConfigMaps of one of the Policy's NginxConfigMapQueries.
func (b *Batch) NginxConfigMaps(q Query) *Objects[*NginxConfigMap] {
	c := &b.controllers
	if c.lists[q] == nil {
		c.lists[q] = new(objects(func(m *NginxConfigMap) model.ObjectName { return m.Name }))
	}
	return c.lists[q]
}

// refusedMaps is the stand-in for a list of ConfigMaps that may not be read.
func refusedMaps(_ model.ObjectName, refused error) *NginxConfigMap {
	return &NginxConfigMap{refused: refused.Error()}
}

// controllersRead reports whether all lists of ConfigMaps have been read.
func (w *world) controllersRead() bool {
	return !slices.ContainsFunc(w.Restrictions.NginxConfigMapQueries(), func(q Query) bool {
		return !w.NginxConfigMaps(q).listed
	})
}

// renewControllers reports whether the settings of a class that is taken over have changed. The lists also have
// ConfigMaps of other programs, whose changes must not cost all Ingresses.
func (w *world) renewControllers(classes, configMaps, secrets func(model.ObjectName) bool) (changed bool) {
	c := &w.controllers
	stale := c.forgetSettings(classes, configMaps, secrets)
	if !c.read && w.controllersRead() {
		c.read, changed = true, true
	}

	for _, list := range c.lists {
		stale = len(list.changed) > 0 || stale
		list.all()
	}

	if stale {
		c.before = c.byClass
		c.byClass = nil
		for class, was := range c.before {
			changed = w.controllerOf(class) != was || changed
		}
	}
	return changed && (len(c.lists) > 0 || w.Restrictions.TakeOverClass != "")
}

// joinController gives an Ingress that is taken over the protection in the ConfigMap of its controller.
func (w *world) joinController(i *model.Ingress) {
	c := w.controllerOf(i.Class)
	if other := w.IngressClasses.known[model.ObjectName{Name: i.SpecClassName}]; other != nil && !other.Served {
		c = w.controllerOfBoth(i.Class, i.SpecClassName)
	}

	ingress.ReparseAnnotations(i, c.settings)
	i.AllowTargetPorts = !w.Restrictions.TakeOverAll || (c.settings != nil && !c.settings.MaybeOtherController)
	i.FromOtherController = !i.AllowTargetPorts || isOtherController(w.programOf(i.Class))
	if c.warning != "" {
		i.Findings.Add(model.ConfigMapUnusable.Findingf("%s", c.warning))
	}
	if c.unknown != "" {
		i.EditProtection().ConfigMapReasons = []string{c.unknown}
	}
	if c.settings == nil {
		return
	}

	i.TakenOverConfig = &c.settings.ProxyConfig
	access, closed := c.settings.EffectiveAccess(i.Policy().Access, i.Overrides)
	if access != i.Policy().Access {
		i.EditPolicy().Access = access
	}

	if len(closed) > 0 {
		where := "its class"
		if c.global != nil {
			where = "ConfigMap " + c.global.ConfigMap.String()
		}
		i.EditProtection().ConfigMapReasons = []string{fmt.Sprintf("minato cannot give the protection that these keys of %s "+
			"ask for: %s; remove them if everybody may have access", where, strings.Join(closed, ", "))}
	}

	if w.Restrictions.TrustsProxies { // minato's own flags decide
		return
	}

	everybody := func(p netip.Prefix) bool { return p.Bits() == 0 }
	a := i.Policy().Access
	e := i.TakenOverConfig.TrustedProxies
	if a != nil &&
		len(a.Allow)+len(a.Deny) > 0 && e.UseRealIP &&
		slices.ContainsFunc(e.Ranges, everybody) {
		i.Findings.Add(model.ProtectionWeak.Sharedf("as in ingress-nginx, any client can pass its lists of addresses with "+
			"the header %s; set proxy-real-ip-cidr to the addresses of the proxies in front", e.ForwardedForHeader))
	}
}

// controllerOfBoth is for an Ingress whose annotation and field name different classes. ingress-nginx follows the
// field, whose controller may be one for internal clients.
func (w *world) controllerOfBoth(annotation, field string) controller {
	conflict := fmt.Sprintf("annotation %s names class %q, but ingress-nginx follows spec.ingressClassName %q",
		ingress.ClassAnnotation, annotation, field)
	if !w.Restrictions.TakeOverAll && !w.Restrictions.TakesOver(field) {
		return controller{unknown: conflict + ", which is not taken over; remove one of the two"}
	}
	c := w.controllerOf(field)
	if w.Restrictions.TakeOverAll && c.warning == "" {
		c.warning = conflict + "; remove one of the two, or take over both classes"
	}
	return c
}

func (w *world) controllerOf(class string) controller {
	c := &w.controllers
	if !c.read {
		return controller{unknown: "the ConfigMap of ingress-nginx has not been read yet"}
	}

	found, ok := c.byClass[class]
	if ok {
		return found
	}
	if c.byClass == nil {
		c.byClass = map[string]controller{}
	}

	found = w.findController(class)
	if was := c.before[class]; was.settings != nil && was.global == found.global {
		found.settings = was.settings
	} else {
		found.settings = w.settingsOf(class, found.global)
	}

	c.byClass[class] = found
	if found.unknown == "" {
		c.last[class] = found.global
	}
	return found
}

func (w *world) findController(class string) controller {
	all := map[model.ObjectName]*NginxConfigMap{}
	for _, q := range w.Restrictions.queriesOf(class) {
		maps.Copy(all, w.NginxConfigMaps(q).known)
	}

	if m := all[model.ObjectName{}]; m != nil {
		if w.Restrictions.TakeOverAll { // minato's own account may be able to
			return controller{warning: "the ConfigMap of ingress-nginx may protect or close this Ingress, but it cannot be " +
				"read: " + m.refused}
		}
		return controller{unknown: fmt.Sprintf("minato may not read the ConfigMap of ingress-nginx, which may ask for "+
			"protection (%s); allow it, or %s", m.refused, nameTheConfigMap)}
	}

	last := w.controllers.last[class]
	name, named := w.Restrictions.ClassConfigMap(class)
	var found controller
	if m := all[name]; m != nil {
		found.global = m.global
	} else if !named {
		found = chooseConfigMap(class, w.IngressClasses.known[model.ObjectName{Name: class}], all, last)
	}

	switch {
	case found.global != nil || found.unknown != "":
	case last != nil && len(last.AccessControlKeys) > 0 && all[last.ConfigMap] == nil:
		found.global, found.warning = last, fmt.Sprintf("ConfigMap %s of ingress-nginx is gone, and its protection (%s) "+
			"lasts only until minato restarts; create it again", last.ConfigMap, strings.Join(last.AccessControlKeys, ", "))
	case name != (model.ObjectName{}):
		found.unknown = fmt.Sprintf("there is no ConfigMap %s, which --take-over-configmap names; create it, or give "+
			"that flag the value none", name)
	}
	return found
}

// otherControllers matches spec.controller of other programs. That of ingress-nginx can be any name.
var otherControllers = regexp.MustCompile(
	`traefik|haproxy|kong|contour|apisix|higress|ambassador|istio|cilium|\.aws/|azure|f5\.com|^nginx\.org/`)

func isOtherController(name string) bool {
	return otherControllers.MatchString(name) && !strings.Contains(name, "ingress-nginx")
}

// chooseConfigMap finds the ConfigMap of a class. c is nil if there is no such IngressClass, and last if no ConfigMap
// was found before.
func chooseConfigMap(class string, c *IngressClassObject, all map[model.ObjectName]*NginxConfigMap,
	last *nginx.GlobalConfig) controller {
	c = cmp.Or(c, &IngressClassObject{})
	if isOtherController(c.controller) {
		return controller{}
	}

	standard := c.controller == "k8s.io/ingress-nginx" || (c.controller == "" && class == "nginx")
	var certain, trusted, others, otherReleases []*nginx.GlobalConfig
	for _, name := range slices.SortedFunc(maps.Keys(all), model.ObjectName.Compare) {
		m := all[name]
		g := m.global
		release := m.labels[labelInstance]
		switch {
		case !strings.Contains(fmt.Sprint(name, m.labels), "nginx"):
		case len(g.AccessControlKeys)+len(g.ClientIPKeys) == 0 && !strings.HasSuffix(name.Name, "controller"):
		case c.instance != "" && release != "" && release != c.instance:
			otherReleases = append(otherReleases, g)
		case name.Namespace == c.namespace:
			certain = append(certain, g)
		case c.namespace != "":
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
	case len(trusted) == 0 && last == nil && c.namespace == "": // the label of the class may not be that of a release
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
		return controller{unknown: fmt.Sprintf("minato cannot tell whether the protection in ConfigMap %s is for class "+
			"%q; %s", ingress.SummarizeNames(doubtful), class, nameTheConfigMap)}
	case len(trusted) > 0:
		return controller{global: trusted[0]}
	}
	return controller{}
}
