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

// settingsOf joins the ConfigMap of a class, which may be nil, with its flags and with the objects that both name.
func (w *world) settingsOf(class string, configMap *nginx.GlobalConfig) *nginx.GlobalConfig {
	flags := w.Restrictions.ClassFlags(class)
	all := flags
	if w.Restrictions.NoExternalNames { // also for its streams and snippets
		all = append(slices.Clip(flags), "--disable-svc-external-name")
	}

	g := cmp.Or(configMap, new(nginx.GlobalConfig)).ForClass(class, all, w.Restrictions.ClassDefaults(class), w.namedMap)
	program := w.programOf(class)
	g.MaybeOtherController = isOtherController(program) ||
		(configMap == nil && len(flags) == 0 && !strings.Contains(program, "nginx"))
	if name := g.Flags.DefaultCertificate; name != (model.ObjectName{}) && !w.Restrictions.TakeOverAll {
		s := w.secret(name)
		g.DefaultCertificate = s.Certificate
		if s.Certificate == nil {
			g.Findings.Add(model.SecretUnusable.Sharedf("%s", unusableDefault(s)))
		}
	}

	w.Restrictions.placeController(&g.ProxyConfig)
	return g
}

// namedMap is a nginx.ConfigMapLookup.
func (w *world) namedMap(name model.ObjectName) (data map[string]string, problem string, refused bool) {
	switch m := w.Headers.known[name]; {
	case m == nil && !gateway.IsInvalidName(name) && !w.Headers.read(name):
		return nil, "", false // no request is served before it is read
	case m == nil:
		return nil, missingConfigMap, false
	case m.missing:
		return nil, m.problem, m.refused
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

// forgetSettings drops the settings that name a changed object, and reports whether there were any.
func (c *controllers) forgetSettings(classes, configMaps, secrets func(model.ObjectName) bool) (forgot bool) {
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

// takenOver returns the settings of the classes that are taken over, once they are known.
func (w *world) takenOver() (all []*model.ProxyConfig) {
	for _, class := range w.Restrictions.TakenOverClasses() {
		if own := w.IngressClasses.known[model.ObjectName{Name: class}]; own != nil && own.Served {
			continue
		}
		if c := w.controllerOf(class); c.settings != nil {
			all = append(all, &c.settings.ProxyConfig)
		}
	}
	return all
}

// classesRead reports whether everything has been read that the classes name.
func (w *world) classesRead() bool {
	return !slices.ContainsFunc(append(w.takenOver(), w.classParameters()...), func(c *model.ProxyConfig) bool {
		return slices.ContainsFunc(ClassConfigMapRefs(c), func(n model.ObjectName) bool { return !w.Headers.read(n) }) ||
			slices.ContainsFunc(ClassSecretRefs(c), func(n model.ObjectName) bool { return !w.NamedSecrets.read(n) })
	})
}

// defaultClass returns the class that serves the Ingresses without one; empty if none does.
func (w *world) defaultClass() string {
	for _, c := range w.takenOver() {
		if c.Flags.WatchWithoutClass {
			return c.Class
		}
	}
	return ""
}

// leftOut says why the controller of an Ingress has not served it; empty if it has.
func leftOut(i *model.Ingress) string {
	const text = "minato does not serve this Ingress, because ingress-nginx does not with its flag "
	switch c := i.TakenOverConfig; {
	case c == nil:
	case c.Flags.WatchNamespace != "" && c.Flags.WatchNamespace != i.Name.Namespace:
		return text + "--watch-namespace=" + c.Flags.WatchNamespace
	case c.Flags.NoCatchAll && i.DefaultBackend != nil:
		return text + "--disable-catch-all; remove spec.defaultBackend"
	}
	return ""
}

// unusableDefault says that the Secret with a default certificate has none.
func unusableDefault(s *SecretObject) string {
	return fmt.Sprintf("Secret %s, which --default-ssl-certificate names, cannot be used (%s), so clients get a "+
		"certificate that they do not trust", s.Name, s.Problem)
}

// programOf returns the controller of a class, or else its name.
func (w *world) programOf(class string) string {
	if c := w.IngressClasses.known[model.ObjectName{Name: class}]; c != nil {
		return cmp.Or(c.controller, class)
	}
	return class
}
