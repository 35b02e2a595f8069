package source

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/nginx"
)

// This file makes the settings of a class that is taken over, and says which Ingresses belong to it.

// buildClassSettings joins the ConfigMap of a class, which may be nil, with its flags and with the objects that both name.
func (j *joiner) buildClassSettings(class string, configMap *nginx.GlobalConfig) *nginx.GlobalConfig {
	flags := j.Restrictions.ClassFlags(class)
	all := flags
	if j.Restrictions.NoExternalNames { // also for its streams and snippets
		all = append(slices.Clip(flags), "--disable-svc-external-name")
	}

	g := cmp.Or(configMap, new(nginx.GlobalConfig)).ForClass(class, all, j.Restrictions.ClassDefaults(class), j.lookupConfigMap)
	program := j.controllerName(class)
	g.MaybeOtherController = isOtherController(program) ||
		(configMap == nil && len(flags) == 0 && !strings.Contains(program, "nginx"))
	if name := g.Flags.DefaultCertificate; name != (model.ObjectName{}) && !j.Restrictions.TakeOverAll {
		s := j.lookupSecret(name)
		g.DefaultCertificate = s.Certificate
		if s.Certificate == nil {
			g.Findings.Add(model.SecretUnusable.Sharedf("%s", describeUnusableDefaultCert(s)))
		}
	}

	j.Restrictions.applyPlacement(&g.ProxyConfig)
	return g
}

// lookupConfigMap is a nginx.ConfigMapLookup.
func (j *joiner) lookupConfigMap(name model.ObjectName) (data map[string]string, problem string, refused bool) {
	switch m := j.Headers.byName[name]; {
	case m == nil && !gateway.IsInvalidName(name) && !j.Headers.isLoaded(name):
		return nil, "", false // no request is served before it is read
	case m == nil:
		return nil, reasonNoConfigMap, false
	case m.missing:
		return nil, m.problem, m.forbidden
	default:
		return m.data, "", false
	}
}

// ClassConfigMapRefs returns the ConfigMaps that the settings of a class name.
func ClassConfigMapRefs(c *model.ProxyConfig) []model.ObjectName {
	return slices.DeleteFunc(slices.Clone(c.ReferencedConfigMaps), gateway.IsInvalidName)
}

// ClassSecretRefs returns the Secrets that the settings of a class name.
func ClassSecretRefs(c *model.ProxyConfig) []model.ObjectName {
	return slices.DeleteFunc([]model.ObjectName{c.Flags.DefaultCertificate}, gateway.IsInvalidName)
}

// invalidateSettings drops the settings that name a changed object, and reports whether there were any.
func (c *controllerState) invalidateSettings(classes, configMaps, secrets func(model.ObjectName) bool) (forgot bool) {
	for class, known := range c.byClass {
		if s := known.settings; classes(model.ObjectName{Name: class}) ||
			slices.ContainsFunc(s.ReferencedConfigMaps, configMaps) ||
			secrets(s.Flags.DefaultCertificate) {
			known.settings = nil
			forgot = true
			c.byClass[class] = known
		}
	}
	return forgot
}

// takenOverConfigs returns the settings of the classes that are taken over, once they are known.
func (j *joiner) takenOverConfigs() (all []*model.ProxyConfig) {
	for _, class := range j.Restrictions.TakenOverClasses() {
		if own := j.IngressClasses.byName[model.ObjectName{Name: class}]; own != nil && own.Served {
			continue
		}
		if c := j.controllerForClass(class); c.settings != nil {
			all = append(all, &c.settings.ProxyConfig)
		}
	}
	return all
}

// classRefsLoaded reports whether everything has been read that the classes name.
func (j *joiner) classRefsLoaded() bool {
	return !slices.ContainsFunc(append(j.takenOverConfigs(), j.classParameters()...), func(c *model.ProxyConfig) bool {
		return slices.ContainsFunc(ClassConfigMapRefs(c), func(n model.ObjectName) bool { return !j.Headers.isLoaded(n) }) ||
			slices.ContainsFunc(ClassSecretRefs(c), func(n model.ObjectName) bool { return !j.NamedSecrets.isLoaded(n) })
	})
}

// defaultClass returns the class that serves the Ingresses without one; empty if none does.
func (j *joiner) defaultClass() string {
	for _, c := range j.takenOverConfigs() {
		if c.Flags.WatchWithoutClass {
			return c.Class
		}
	}
	return ""
}

// exclusionReason says why the controller of an Ingress has not served it; empty if it has.
func exclusionReason(ing *model.Ingress) string {
	const text = "minato does not serve this Ingress, because ingress-nginx does not with its flag "
	switch c := ing.TakenOverConfig; {
	case c == nil:
	case c.Flags.WatchNamespace != "" && c.Flags.WatchNamespace != ing.Name.Namespace:
		return text + "--watch-namespace=" + c.Flags.WatchNamespace
	case c.Flags.NoCatchAll && ing.DefaultBackend != nil:
		return text + "--disable-catch-all; remove spec.defaultBackend"
	}
	return ""
}

// describeUnusableDefaultCert says that the Secret with a default certificate has none.
func describeUnusableDefaultCert(s *SecretObject) string {
	return fmt.Sprintf("Secret %s, which --default-ssl-certificate names, cannot be used (%s), so clients get a "+
		"certificate that they do not trust", s.Name, s.Problem)
}

// controllerName returns the controller of a class, or else its name.
func (j *joiner) controllerName(class string) string {
	if c := j.IngressClasses.byName[model.ObjectName{Name: class}]; c != nil {
		return cmp.Or(c.controller, class)
	}
	return class
}
