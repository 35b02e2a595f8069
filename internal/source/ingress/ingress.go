// Package ingress converts one Ingress into a model.Ingress. Its functions are pure. Package source joins the result
// with its class and its Secrets, and package source/nginx reads the annotations of ingress-nginx.
//
//	ingress.go     converts the spec, and applies the annotations
//	annotation.go  what the annotations of other controllers ask for
//	failclosed.go      the Ingresses that stand in for one that is set aside
package ingress

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
	"minato/internal/source/annotation"
	"minato/internal/source/nginx"
	"minato/internal/text/plural"
)

// ControllerName is spec.controller of the IngressClasses whose Ingresses minato serves.
const ControllerName = "minato.io/ingress"

// ClassAnnotation names the class of an Ingress from before IngressClasses. Where it is there, it counts.
const ClassAnnotation = "kubernetes.io/ingress.class"

// Convert converts an API object. It is pure and never fails: what cannot be used is left out, and a Finding says so.
// Served and the certificates are not known to the object alone and stay empty.
func Convert(o *networkingv1.Ingress) *model.Ingress {
	var w model.Warnings
	out := &model.Ingress{
		Name:    model.NameOf(o),
		UID:     string(o.UID),
		Created: o.CreationTimestamp.Time,
		Class:   ClassName(o),
	}
	if field := ptr.Deref(o.Spec.IngressClassName, ""); field != out.Class {
		out.SpecClassName = field
	}
	if d := o.Spec.DefaultBackend; d != nil {
		b := convertBackend(d, "defaultBackend", &w)
		out.DefaultBackend = &b
	}

	for i := range o.Spec.Rules {
		out.Rules = append(out.Rules, convertRule(&o.Spec.Rules[i], &w))
	}

	for _, t := range o.Spec.TLS {
		out.TLS = append(out.TLS, model.IngressTLS{Hosts: lowercaseHosts(t.Hosts), Secret: t.SecretName})
	}

	for _, in := range o.Status.LoadBalancer.Ingress {
		if a, err := netip.ParseAddr(in.IP); err == nil {
			out.Addrs = append(out.Addrs, a.Unmap())
		}
		if in.Hostname != "" {
			out.Hostnames = append(out.Hostnames, in.Hostname)
		}
	}

	_, ignored := annotation.Parse("Ingress", o.Annotations)
	w.Add(ignored...)
	out.Raw = &model.RawIngress{
		Annotations: maps.Clone(o.Annotations),
		Rules:       out.Rules,
		TLS:         out.TLS,
		Findings:    w.All(),
	}

	delete(out.Raw.Annotations, corev1.LastAppliedConfigAnnotation)
	applyAnnotations(out, nil, &w)
	return out
}

// ReparseAnnotations reads the annotations of an Ingress as the controller of its class does.
func ReparseAnnotations(i *model.Ingress, class *nginx.GlobalConfig) {
	if i.Raw == nil || i.Final {
		return
	}
	var w model.Warnings
	w.Add(i.Raw.Findings...)
	applyAnnotations(i, class, &w)
}

// ClassName returns the class that an Ingress names; empty if it has none.
func ClassName(o *networkingv1.Ingress) string {
	if c := o.Annotations[ClassAnnotation]; c != "" {
		return c
	}
	return ptr.Deref(o.Spec.IngressClassName, "")
}

func lowercaseHosts(hosts []string) []string {
	out := make([]string, 0, len(hosts))
	for _, h := range hosts {
		out = append(out, strings.ToLower(h))
	}
	return out
}

func convertRule(r *networkingv1.IngressRule, w *model.Warnings) model.IngressRule {
	out := model.IngressRule{Host: strings.ToLower(r.Host)}
	if r.HTTP == nil {
		return out
	}

	for i := range r.HTTP.Paths {
		p := &r.HTTP.Paths[i]
		path := model.IngressPath{Path: cmp.Or(p.Path, "/"), Backend: convertBackend(&p.Backend, "path "+p.Path, w)}
		switch ptr.Deref(p.PathType, "") {
		case networkingv1.PathTypeExact:
			path.Type = model.PathExact
		case networkingv1.PathTypeImplementationSpecific:
			path.Type = model.PathStringPrefix
		}
		out.Paths = append(out.Paths, path)
	}
	return out
}

func convertBackend(b *networkingv1.IngressBackend, where string, w *model.Warnings) model.IngressBackend {
	if b.Service == nil {
		w.Add(model.BackendInvalid.Findingf("%s: its backend is not a Service: name a Service, because "+
			"nothing else can be reached", where))
		return model.IngressBackend{}
	}

	out := model.IngressBackend{Service: b.Service.Name, PortName: b.Service.Port.Name}
	if out.PortName == "" {
		var ok bool
		if out.Port, ok = model.PortNumber(b.Service.Port.Number); !ok {
			w.Addf("%s: port %d of Service %s is not a port", where, b.Service.Port.Number, b.Service.Name)
			return model.IngressBackend{}
		}
	}
	return out
}

// applyAnnotations reads those of ingress-nginx, and reports the others: an Ingress that was made for another controller
// must not behave differently in silence.
func applyAnnotations(out *model.Ingress, class *nginx.GlobalConfig, w *model.Warnings) {
	all := withDefaultPrefix(out.Raw.Annotations, class)
	n := nginx.ParseAnnotations(class, out.Name.Namespace, all)
	out.Rules, out.TLS = slices.Clip(out.Raw.Rules), slices.Clone(out.Raw.TLS)
	out.SetPolicy(n.Policy)
	out.UseRegex = n.Regex
	out.Canary = n.Canary
	out.Passthrough = n.Passthrough
	out.SetProtection(model.UnsupportedProtection{Annotations: n.FailClosed, CoversHosts: n.FailClosedHosts})
	addAliases(out, n.Aliases, n.WWWRedirect)
	w.Add(n.Findings...)
	out.Server, out.Overrides = parseServerSettings(all), parseOverrides(all)
	out.Server.Snippet = n.ServerSnippet
	n.Handled[enableGlobalAuth] = out.Overrides.NoGlobalAuth
	if n.Canary != nil {
		n.Canary.IgnoredAnnotations = ignoredOnCanary(all, n.Handled, class)
	}

	var unsupported []string
	useless := ignoredByNginx(all, n.Handled, class)
	for _, name := range applyUnhandledAnnotations(out, all, n.Handled) {
		kind, _ := classifyAnnotation(name, all[name])
		if kind != intentNone || (nginx.IsUnsupported(name) && !isOff(all[name])) {
			unsupported = append(unsupported, name)
		} else {
			useless = append(useless, name)
		}
	}

	if len(unsupported) > 0 {
		w.Add(model.SettingIgnored.Findingf("annotations without effect, because minato does not support them: %s",
			SummarizeNames(unsupported)))
	}

	slices.Sort(useless)
	if len(useless) > 0 {
		w.Add(model.SettingIgnored.Sharedf("annotations without effect, as in ingress-nginx: %s", SummarizeNames(useless)))
	}
	if out.Protection().IsRequested() {
		closed := out.EditProtection()
		closed.Annotations = truncateReasons(closed.Annotations)
	}
	out.Findings = w.All()
}

const enableGlobalAuth = nginx.AnnotationPrefix + "enable-global-auth"

// parseServerSettings reads the annotations that count for all Ingresses of a host.
func parseServerSettings(all map[string]string) (s model.ServerSettings) {
	s.ClientCertificates = all[nginx.AnnotationPrefix+"auth-tls-secret"] != ""
	s.VerifiesBackends = all[nginx.AnnotationPrefix+"proxy-ssl-secret"] != "" &&
		strings.EqualFold(strings.TrimSpace(all[nginx.AnnotationPrefix+"proxy-ssl-verify"]), "on")
	return s
}

// parseOverrides reads the annotations by which an Ingress departs from the ConfigMap of ingress-nginx.
func parseOverrides(all map[string]string) model.IngressOverrides {
	off := func(name string) bool {
		on, err := strconv.ParseBool(all[name])
		return err == nil && !on
	}
	return model.IngressOverrides{
		NoGlobalAuth:  off(enableGlobalAuth),
		NoModSecurity: off(nginx.AnnotationPrefix + "enable-modsecurity"),
		SatisfyAny:    strings.Trim(all[nginx.AnnotationPrefix+"satisfy"], " \t\r") == "any",
	}
}

// SummarizeNames joins the first few names.
func SummarizeNames(names []string) string {
	return strings.Join(plural.Truncate(names, model.MaxWarnings), ", ")
}

// addAliases adds rules for other names of the hosts. With www, requests for the host with "www." are redirected to the
// one without it, or the reverse.
func addAliases(out *model.Ingress, aliases []string, www bool) {
	aliases = slices.DeleteFunc(aliases, func(a string) bool {
		return slices.ContainsFunc(out.Rules, func(r model.IngressRule) bool { return r.Host == a })
	})

	main := out.AliasedHost()
	for _, r := range slices.Clone(out.Rules) {
		var more []model.IngressRule
		if r.Host == main {
			for _, a := range aliases {
				more = append(more, model.IngressRule{Host: a, Alias: true})
			}
			aliases = nil
		}

		if www && r.Host != "" && !strings.HasPrefix(r.Host, "*") {
			other, has := strings.CutPrefix(r.Host, "www.")
			if !has {
				other = "www." + r.Host
			}
			more = append(more, model.IngressRule{Host: other, Alias: true, RedirectTo: r.Host})
		}

		out.Rules = append(out.Rules, more...)
		for i := range out.TLS {
			if t := &out.TLS[i]; slices.Contains(t.Hosts, r.Host) {
				for _, m := range more {
					t.Hosts = append(slices.Clip(t.Hosts), m.Host)
				}
			}
		}
	}
}

// withDefaultPrefix returns the annotations as a controller with another prefix reads them. It ignores the usual one.
func withDefaultPrefix(all map[string]string, class *nginx.GlobalConfig) map[string]string {
	if class == nil || class.Flags.AnnotationsPrefix == "" || class.Flags.AnnotationsPrefix == nginx.AnnotationPrefix {
		return all
	}
	out := maps.Clone(all)
	maps.DeleteFunc(out, func(key, _ string) bool { return strings.HasPrefix(key, nginx.AnnotationPrefix) })
	for key, value := range all {
		if name, ok := strings.CutPrefix(key, class.Flags.AnnotationsPrefix); ok {
			delete(out, key)
			out[nginx.AnnotationPrefix+name] = value
		}
	}
	return out
}

// truncateReasons shortens the reasons for closing an Ingress, because each of its routes repeats them.
func truncateReasons(all []string) []string {
	all = plural.Truncate(all, model.MaxWarnings)
	for i, reason := range all {
		all[i] = fmt.Sprintf("%.500s", reason)
	}
	return all
}
