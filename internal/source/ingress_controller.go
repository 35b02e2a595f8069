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

// This file finds the ConfigMap of the ingress-nginx controller that minato replaces. Anyone who can write that
// ConfigMap can send the headers of all requests to a server of their choice. The ConfigMap is therefore trusted only
// in a namespace that an administrator has chosen.

// standardNginxConfigMap is the controller ConfigMap that ingress-nginx's manifests create. Its Helm chart uses the
// same name when installed as documented.
var standardNginxConfigMap = model.ObjectName{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"}

const (
	helmInstanceLabel       = "app.kubernetes.io/instance"
	helmNamespaceAnnotation = "meta.helm.sh/release-namespace"
	configMapFlagHint       = "name the ConfigMap of ingress-nginx with --take-over-configmap NAMESPACE/NAME, or give " +
		"that flag the value none"
)

// defaultConfigMapQueries find the controller ConfigMap in common installations of ingress-nginx.
var defaultConfigMapQueries = []Query{
	{Namespace: standardNginxConfigMap.Namespace},
	{Name: standardNginxConfigMap.Name},
	{Labels: "app.kubernetes.io/name=ingress-nginx"},
	{Labels: "app.kubernetes.io/component=controller"}, // renamed charts, such as RKE2's
	{Namespace: "ingress", Name: "nginx-load-balancer-microk8s-conf"},
}

// NginxConfigMapQueries returns the queries that find the ConfigMap of every ingress-nginx controller that minato
// replaces, without duplicates.
func (r AdminRestrictions) NginxConfigMapQueries() []Query {
	classes := r.TakenOverClasses()
	if r.TakeOverAll {
		classes = slices.Sorted(maps.Keys(r.ConfigMaps()))
		classes = append(classes, "") // "" stands for the classes without a configured ConfigMap
	}

	var queries []Query
	for _, class := range classes {
		for _, q := range r.configMapQueries(class) {
			if !slices.Contains(queries, q) {
				queries = append(queries, q)
			}
		}
	}
	return queries
}

// configMapQueries returns the queries that find the controller ConfigMap of one class.
func (r AdminRestrictions) configMapQueries(class string) []Query {
	name, configured := r.ClassConfigMap(class)
	switch {
	case !configured:
		return defaultConfigMapQueries
	case gateway.IsInvalidName(name): // as with --take-over-configmap=none
		return nil
	default:
		return []Query{QueryByName(name)}
	}
}

// NginxConfigMap is a ConfigMap that may configure an ingress-nginx controller.
type NginxConfigMap struct {
	Name            model.ObjectName
	labels          map[string]string
	parsed          *nginx.GlobalConfig
	forbiddenReason string // the API's error; set only by forbiddenNginxConfigMap
}

// ConvertNginxConfigMap parses a ConfigMap as the configuration of ingress-nginx. It is pure.
func ConvertNginxConfigMap(configMap *corev1.ConfigMap) *NginxConfigMap {
	name := model.NameOf(configMap)
	return &NginxConfigMap{Name: name, labels: configMap.Labels, parsed: nginx.ParseConfigMap(name, configMap.Data)}
}

// controllerState tracks the configuration of the ingress controllers that minato replaces.
type controllerState struct {
	configMapsByQuery map[Query]*Objects[*NginxConfigMap]
	allListed         bool                        // every query has returned its initial list
	byClass           map[string]controllerConfig // cached until a ConfigMap or a class changes
	previousByClass   map[string]controllerConfig // the cache's previous content, to detect changes
	// lastConfigMapByClass remembers each class's ConfigMap, because ingress-nginx keeps its settings if it is deleted.
	lastConfigMapByClass map[string]*nginx.GlobalConfig
}

// controllerConfig is the configuration of one ingress controller that minato replaces.
type controllerConfig struct {
	configMap *nginx.GlobalConfig // nil if the class has none
	// settings combines configMap with the controller's flags and defaults. It is nil until the ConfigMaps have been read.
	settings         *nginx.GlobalConfig
	failClosedReason string // why the settings are unknown, and how to fix that
	warning          string
}

// NginxConfigMaps returns the ConfigMaps that match q, which is one of AdminRestrictions.NginxConfigMapQueries.
func (b *Batch) NginxConfigMaps(q Query) *Objects[*NginxConfigMap] {
	lists := b.controllers.configMapsByQuery
	if lists[q] == nil {
		lists[q] = new(newObjects(func(m *NginxConfigMap) model.ObjectName { return m.Name }))
	}
	return lists[q]
}

// forbiddenNginxConfigMap returns the placeholder for a list of ConfigMaps that minato may not read. It has no name.
func forbiddenNginxConfigMap(_ model.ObjectName, readErr error) *NginxConfigMap {
	return &NginxConfigMap{forbiddenReason: readErr.Error()}
}

// nginxConfigMapsListed reports whether every query for controller ConfigMaps has returned its initial list.
func (j *joiner) nginxConfigMapsListed() bool {
	for _, q := range j.Restrictions.NginxConfigMapQueries() {
		if !j.NginxConfigMaps(q).isListed {
			return false
		}
	}
	return true
}

// refreshTakenOverSettings updates the settings of the classes that minato serves in place of another controller, and
// reports whether any of them changed. Each argument tells whether the object with a given name has changed.
func (j *joiner) refreshTakenOverSettings(
	classChanged, configMapChanged, secretChanged func(model.ObjectName) bool,
) bool {
	state := &j.controllers
	cacheOutdated := state.invalidateSettings(classChanged, configMapChanged, secretChanged)

	var changed bool
	if !state.allListed && j.nginxConfigMapsListed() {
		state.allListed = true
		changed = true
	}

	for _, list := range state.configMapsByQuery {
		if len(list.changed) > 0 {
			cacheOutdated = true
		}
		// Clear the list of changes.
		list.consumeAll()
	}

	// Report a change only if the settings of a class really differ. The queries also match unrelated ConfigMaps, and
	// editing one of those must not cause all Ingresses to be processed again.
	if cacheOutdated {
		state.previousByClass = state.byClass
		state.byClass = nil
		for class, previous := range state.previousByClass {
			if j.controllerForClass(class) != previous {
				changed = true
			}
		}
	}
	// Ignore the change if minato replaces no controller.
	return changed && (len(state.configMapsByQuery) > 0 || j.Restrictions.TakeOverClass != "")
}

// applyTakenOverSettings applies the settings of the controller that minato replaces to one of its Ingresses. They
// include the controller's access control.
func (j *joiner) applyTakenOverSettings(ing *model.Ingress) {
	controller := j.controllerForClass(ing.Class)
	// SpecClassName is empty unless the class annotation and spec.ingressClassName name different classes.
	specClass := j.IngressClasses.byName[model.ObjectName{Name: ing.SpecClassName}]
	if specClass != nil && !specClass.Served {
		controller = j.controllerForConflictingClasses(ing.Class, ing.SpecClassName)
	}

	ingress.ReparseAnnotations(ing, controller.settings)
	isNginx := controller.settings != nil && !controller.settings.MaybeOtherController
	// With TakeOverAll, the class may belong to a controller other than ingress-nginx, whose rules then do not apply.
	ing.AllowTargetPorts = !j.Restrictions.TakeOverAll || isNginx
	ing.FromOtherController = !ing.AllowTargetPorts || isOtherController(j.controllerName(ing.Class))

	if controller.warning != "" {
		ing.Findings.Add(model.ConfigMapUnusable.Findingf("%s", controller.warning))
	}
	if controller.failClosedReason != "" {
		ing.EditProtection().ConfigMapReasons = []string{controller.failClosedReason}
	}
	if controller.settings == nil {
		return
	}

	ing.TakenOverConfig = &controller.settings.ProxyConfig
	controller.applyAccessControl(ing)
	if !j.Restrictions.TrustsProxies { // minato's own --trusted-proxies would override the ConfigMap
		warnIfClientIPSpoofable(ing)
	}
}

// applyAccessControl merges the access control of a class into an Ingress. The Ingress fails closed if the class
// requires protection that minato does not support.
func (c controllerConfig) applyAccessControl(ing *model.Ingress) {
	access, unsupportedKeys := c.settings.EffectiveAccess(ing.Policy().Access, ing.Overrides)
	if access != ing.Policy().Access {
		ing.EditPolicy().Access = access
	}
	if len(unsupportedKeys) == 0 {
		return
	}

	origin := "its class"
	if c.configMap != nil {
		origin = "ConfigMap " + c.configMap.ConfigMap.String()
	}
	reason := fmt.Sprintf("minato cannot give the protection that these keys of %s ask for: %s; remove them if "+
		"everybody may have access", origin, strings.Join(unsupportedKeys, ", "))
	ing.EditProtection().ConfigMapReasons = []string{reason}
}

// warnIfClientIPSpoofable warns if an Ingress filters by client IP, while the ingress-nginx settings let any sender
// supply that IP in a header.
func warnIfClientIPSpoofable(ing *model.Ingress) {
	proxies := ing.TakenOverConfig.TrustedProxies
	matchesAll := func(p netip.Prefix) bool { return p.Bits() == 0 }
	if filtersByClientIP(ing) && proxies.UseRealIP && slices.ContainsFunc(proxies.Ranges, matchesAll) {
		ing.Findings.Add(model.ProtectionWeak.Sharedf("as in ingress-nginx, any client can pass its lists of addresses "+
			"with the header %s; set proxy-real-ip-cidr to the addresses of the proxies in front", proxies.ForwardedForHeader))
	}
}

// filtersByClientIP reports whether an Ingress has an allowlist or a denylist of client addresses.
func filtersByClientIP(ing *model.Ingress) bool {
	access := ing.Policy().Access
	return access != nil && len(access.Allow)+len(access.Deny) > 0
}

// controllerForConflictingClasses returns the configuration for an Ingress whose class annotation and
// spec.ingressClassName differ. It follows the spec, as ingress-nginx does, because the class in the spec may be meant
// for internal clients only.
func (j *joiner) controllerForConflictingClasses(annotationClass, specClass string) controllerConfig {
	conflict := fmt.Sprintf("annotation %s names class %q, but ingress-nginx follows spec.ingressClassName %q",
		ingress.ClassAnnotation, annotationClass, specClass)
	if !j.Restrictions.TakeOverAll && !j.Restrictions.TakesOver(specClass) {
		return controllerConfig{failClosedReason: conflict + ", which is not taken over; remove one of the two"}
	}

	config := j.controllerForClass(specClass)
	if j.Restrictions.TakeOverAll && config.warning == "" {
		config.warning = conflict + "; remove one of the two, or take over both classes"
	}
	return config
}

// controllerForClass returns the configuration of the controller that minato replaces for a class. It caches the
// result.
func (j *joiner) controllerForClass(class string) controllerConfig {
	state := &j.controllers
	if !state.allListed {
		return controllerConfig{failClosedReason: "the ConfigMap of ingress-nginx has not been read yet"}
	}
	if config, ok := state.byClass[class]; ok {
		return config
	}

	config := j.findControllerConfig(class)
	// Keep the same settings pointer while the ConfigMap is unchanged, because a new pointer counts as a change.
	previous := state.previousByClass[class]
	if previous.settings != nil && previous.configMap == config.configMap {
		config.settings = previous.settings
	} else {
		config.settings = j.buildClassSettings(class, config.configMap)
	}

	if state.byClass == nil {
		state.byClass = map[string]controllerConfig{}
	}
	state.byClass[class] = config
	// Remember the ConfigMap, so that its access restrictions stay in effect if it is deleted.
	if config.failClosedReason == "" {
		state.lastConfigMapByClass[class] = config.configMap
	}
	return config
}

// findControllerConfig finds the ConfigMap of the ingress-nginx that served a class. The caller fills in the settings
// field of the result.
func (j *joiner) findControllerConfig(class string) controllerConfig {
	candidates := map[model.ObjectName]*NginxConfigMap{}
	for _, q := range j.Restrictions.configMapQueries(class) {
		maps.Copy(candidates, j.NginxConfigMaps(q).byName)
	}

	// If RBAC forbids listing the ConfigMaps, candidates has an entry with an empty name that holds the error.
	if placeholder := candidates[model.ObjectName{}]; placeholder != nil {
		if j.Restrictions.TakeOverAll { // only warn: the user may lack a permission that minato will have
			return controllerConfig{warning: "the ConfigMap of ingress-nginx may protect or close this Ingress, but it " +
				"cannot be read: " + placeholder.forbiddenReason}
		}
		return controllerConfig{failClosedReason: fmt.Sprintf("minato may not read the ConfigMap of ingress-nginx, which "+
			"may ask for protection (%s); allow it, or %s", placeholder.forbiddenReason, configMapFlagHint)}
	}

	// Use the ConfigMap that --take-over-configmap names. Without that flag, guess among the candidates.
	last := j.controllers.lastConfigMapByClass[class]
	name, configured := j.Restrictions.ClassConfigMap(class)
	var config controllerConfig
	if configMap := candidates[name]; configMap != nil {
		config.configMap = configMap.parsed
	} else if !configured {
		config = chooseConfigMap(class, j.IngressClasses.byName[model.ObjectName{Name: class}], candidates, last)
	}
	if config.configMap != nil || config.failClosedReason != "" {
		return config
	}

	// No ConfigMap was found. That is fine, unless a deleted one restricted access, or --take-over-configmap names one.
	switch {
	case last != nil && len(last.AccessControlKeys) > 0 && candidates[last.ConfigMap] == nil:
		config.configMap = last
		config.warning = fmt.Sprintf("ConfigMap %s of ingress-nginx is gone, and its protection (%s) "+
			"lasts only until minato restarts; create it again", last.ConfigMap, strings.Join(last.AccessControlKeys, ", "))
	case name != (model.ObjectName{}):
		config.failClosedReason = fmt.Sprintf("there is no ConfigMap %s, which --take-over-configmap names; create it, or "+
			"give that flag the value none", name)
	}
	return config
}

// otherControllerPattern matches spec.controller of well-known controllers other than ingress-nginx. ingress-nginx
// itself cannot be recognized, because it can use any name.
var otherControllerPattern = regexp.MustCompile(
	`traefik|haproxy|kong|contour|apisix|higress|ambassador|istio|cilium|\.aws/|azure|f5\.com|^nginx\.org/`)

// isOtherController reports whether name belongs to a well-known controller other than ingress-nginx.
func isOtherController(name string) bool {
	return otherControllerPattern.MatchString(name) && !strings.Contains(name, "ingress-nginx")
}

// chooseConfigMap picks the controller ConfigMap of a class from candidates, for when no flag names one. class is nil
// if the IngressClass does not exist. last is the previous choice, or nil.
func chooseConfigMap(
	className string, class *IngressClassObject, candidates map[model.ObjectName]*NginxConfigMap, last *nginx.GlobalConfig,
) controllerConfig {
	class = cmp.Or(class, &IngressClassObject{})
	if isOtherController(class.controller) {
		return controllerConfig{}
	}

	trusted, uncertain := classifyConfigMaps(className, class, candidates, last)

	// Fail closed if a ConfigMap restricts access and might belong to this class. Ignoring it could expose Ingresses.
	var ambiguous []string
	for _, config := range uncertain {
		if len(config.AccessControlKeys) > 0 {
			ambiguous = append(ambiguous, fmt.Sprintf("%s (%s)", config.ConfigMap, strings.Join(config.AccessControlKeys, ", ")))
		}
	}

	switch {
	case len(ambiguous) > 0:
		return controllerConfig{failClosedReason: fmt.Sprintf("minato cannot tell whether the protection in ConfigMap %s "+
			"is for class %q; %s", ingress.SummarizeNames(ambiguous), className, configMapFlagHint)}
	case len(trusted) > 0:
		return controllerConfig{configMap: trusted[0]}
	}
	return controllerConfig{}
}

// classifyConfigMaps decides which of the candidates configures the controller of a class. trusted holds at most one
// ConfigMap that clearly does. uncertain holds those that cannot be ruled out. last is the previous choice, or nil.
func classifyConfigMaps(
	className string, class *IngressClassObject, candidates map[model.ObjectName]*NginxConfigMap, last *nginx.GlobalConfig,
) (trusted, uncertain []*nginx.GlobalConfig) {
	isStandardClass := class.controller == "k8s.io/ingress-nginx" || (class.controller == "" && className == "nginx")
	names := slices.SortedFunc(maps.Keys(candidates), model.ObjectName.Compare)

	var exactMatches, otherReleases []*nginx.GlobalConfig
	for _, name := range names {
		configMap := candidates[name]
		if !configMap.looksLikeControllerConfig() {
			continue
		}

		release := configMap.labels[helmInstanceLabel]
		switch {
		case class.releaseName != "" && release != "" && release != class.releaseName:
			otherReleases = append(otherReleases, configMap.parsed)
		case name.Namespace == class.releaseNamespace: // in the namespace of the class's Helm release
			exactMatches = append(exactMatches, configMap.parsed)
		case class.releaseNamespace != "": // outside the namespace of the class's Helm release
			uncertain = append(uncertain, configMap.parsed)
		case last != nil && name == last.ConfigMap, isStandardClass && name == standardNginxConfigMap:
			exactMatches = append(exactMatches, configMap.parsed)
		case name.Namespace == standardNginxConfigMap.Namespace, name.Namespace == "kube-system":
			// These namespaces are assumed to belong to an administrator.
			trusted = append(trusted, configMap.parsed)
		default:
			uncertain = append(uncertain, configMap.parsed)
		}
	}

	// An exact match rules out all weaker candidates.
	if len(exactMatches) > 0 {
		trusted = exactMatches
		uncertain = nil
	}

	switch {
	case len(trusted) > 1:
		// Several ConfigMaps fit equally well, so treat all of them as uncertain.
		return nil, append(trusted, uncertain...)
	case len(trusted) == 0 && last == nil && class.releaseNamespace == "":
		// The class has no Helm namespace annotation, so its instance label may not be a Helm release name. A ConfigMap with
		// a different instance label could therefore still be the right one.
		return nil, append(uncertain, otherReleases...)
	}
	return trusted, uncertain
}

// looksLikeControllerConfig reports whether the name, labels and keys of m suggest an ingress-nginx controller.
func (m *NginxConfigMap) looksLikeControllerConfig() bool {
	if !strings.Contains(fmt.Sprint(m.Name, m.labels), "nginx") {
		return false
	}
	hasSecurityKeys := len(m.parsed.AccessControlKeys)+len(m.parsed.ClientIPKeys) > 0
	return hasSecurityKeys || strings.HasSuffix(m.Name.Name, "controller")
}
