// Package ingress converts a single Ingress into a model.Ingress. Its functions are pure. Package source then joins the
// result with its class and its Secrets. The annotations of ingress-nginx are parsed by package source/nginx.
//
//	ingress.go     converts the spec and applies the annotations
//	annotation.go  infers the intent of other controllers' annotations
//	failclosed.go  builds the replacement for a quarantined Ingress, which rejects its requests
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

// ClassAnnotation is the legacy way to choose the class of an Ingress. It takes precedence over spec.ingressClassName.
const ClassAnnotation = "kubernetes.io/ingress.class"

// Convert converts an Ingress to the model. It never fails: unusable parts are left out and reported as Findings.
// Fields that depend on other objects, such as Served and the certificates, stay empty.
func Convert(api *networkingv1.Ingress) *model.Ingress {
	out := &model.Ingress{
		Name:    model.NameOf(api),
		UID:     string(api.UID),
		Created: api.CreationTimestamp.Time,
		Class:   ClassName(api),
	}
	if specClass := ptr.Deref(api.Spec.IngressClassName, ""); specClass != out.Class {
		out.SpecClassName = specClass
	}

	var warnings model.Warnings
	if api.Spec.DefaultBackend != nil {
		backend := convertBackend(api.Spec.DefaultBackend, "defaultBackend", &warnings)
		out.DefaultBackend = &backend
	}
	for i := range api.Spec.Rules {
		out.Rules = append(out.Rules, convertRule(&api.Spec.Rules[i], &warnings))
	}
	for _, tls := range api.Spec.TLS {
		out.TLS = append(out.TLS, model.IngressTLS{Hosts: lowercaseHosts(tls.Hosts), Secret: tls.SecretName})
	}

	for _, status := range api.Status.LoadBalancer.Ingress {
		if addr, err := netip.ParseAddr(status.IP); err == nil {
			out.Addrs = append(out.Addrs, addr.Unmap())
		}
		if status.Hostname != "" {
			out.Hostnames = append(out.Hostnames, status.Hostname)
		}
		for _, port := range status.Ports {
			if host, ok := strings.CutSuffix(ptr.Deref(port.Error, ""), model.LostHostSuffix); ok {
				out.AddLostHost(host)
			}
		}
	}

	// No minato annotation changes how an Ingress is converted, so parse them only to report mistakes.
	_, ignored := annotation.Parse("Ingress", api.Annotations)
	warnings.Add(ignored...)

	// Save the Ingress as it is without annotations, so that ReparseAnnotations can apply them again.
	out.Unparsed = &model.RawIngress{
		Annotations: maps.Clone(api.Annotations),
		Rules:       out.Rules,
		TLS:         out.TLS,
		Findings:    warnings.All(),
	}
	delete(out.Unparsed.Annotations, corev1.LastAppliedConfigAnnotation)

	applyAnnotations(out, nil, &warnings)
	return out
}

// ReparseAnnotations applies the annotations of an Ingress again, with the ingress-nginx configuration of its class.
func ReparseAnnotations(ing *model.Ingress, class *nginx.GlobalConfig) {
	if ing.Unparsed == nil || ing.SkipReparse {
		return
	}

	var warnings model.Warnings
	warnings.Add(ing.Unparsed.Findings...)
	applyAnnotations(ing, class, &warnings)
}

// ClassName returns the class of an Ingress, or "" if it has none.
func ClassName(ing *networkingv1.Ingress) string {
	if class := ing.Annotations[ClassAnnotation]; class != "" {
		return class
	}
	return ptr.Deref(ing.Spec.IngressClassName, "")
}

func lowercaseHosts(hosts []string) []string {
	out := make([]string, 0, len(hosts))
	for _, host := range hosts {
		out = append(out, strings.ToLower(host))
	}
	return out
}

func convertRule(api *networkingv1.IngressRule, warnings *model.Warnings) model.IngressRule {
	rule := model.IngressRule{Host: strings.ToLower(api.Host)}
	if api.HTTP == nil {
		return rule
	}

	for i := range api.HTTP.Paths {
		apiPath := &api.HTTP.Paths[i]
		path := model.IngressPath{
			Path:    cmp.Or(apiPath.Path, "/"),
			Backend: convertBackend(&apiPath.Backend, "path "+apiPath.Path, warnings),
		}
		switch ptr.Deref(apiPath.PathType, "") {
		case networkingv1.PathTypeExact:
			path.Type = model.PathExact
		case networkingv1.PathTypeImplementationSpecific:
			path.Type = model.PathStringPrefix
		}
		rule.Paths = append(rule.Paths, path)
	}
	return rule
}

// convertBackend converts a Service backend. For an invalid backend, it adds a warning that begins with location and
// returns the zero value.
func convertBackend(api *networkingv1.IngressBackend, location string, warnings *model.Warnings) model.IngressBackend {
	svc := api.Service
	if svc == nil {
		warnings.Add(model.BackendInvalid.Findingf("%s: its backend is not a Service: name a Service, because "+
			"nothing else can be reached", location))
		return model.IngressBackend{}
	}
	if svc.Port.Name != "" {
		return model.IngressBackend{Service: svc.Name, PortName: svc.Port.Name}
	}

	port, ok := model.PortNumber(svc.Port.Number)
	if !ok {
		warnings.Addf("%s: port %d of Service %s is not a port", location, svc.Port.Number, svc.Name)
		return model.IngressBackend{}
	}
	return model.IngressBackend{Service: svc.Name, Port: port}
}

// applyAnnotations applies the ingress-nginx annotations to ing, and reports those of other controllers. An Ingress
// that was written for another controller must not change its behavior silently. class may be nil.
func applyAnnotations(ing *model.Ingress, class *nginx.GlobalConfig, warnings *model.Warnings) {
	annotations := withDefaultPrefix(ing.Unparsed.Annotations, class)
	settings := nginx.ParseAnnotations(class, ing.Name.Namespace, annotations)
	warnings.Add(settings.Findings...)

	// Start from the rules as they were written, because annotations may be applied more than once.
	ing.Rules = slices.Clip(ing.Unparsed.Rules)
	ing.TLS = slices.Clone(ing.Unparsed.TLS)
	ing.SetPolicy(settings.Policy)
	ing.UseRegex = settings.UseRegex
	ing.Canary = settings.Canary
	ing.Passthrough = settings.Passthrough
	ing.SetProtection(model.UnsupportedProtection{
		Annotations:      settings.FailClosedReasons,
		CoversWholeHosts: settings.FailsWholeHostClosed,
	})
	addAliases(ing, settings.Aliases, settings.WWWRedirect)

	ing.ServerSettings = parseServerSettings(annotations)
	ing.ServerSettings.Snippet = settings.ServerSnippet
	ing.Overrides = parseOverrides(annotations)

	// Classify the annotations that package nginx did not handle. The order matters: each step adds the annotations that
	// it recognizes to handled, and the later steps skip those.
	handled := settings.HandledAnnotations
	handled[globalAuthAnnotation] = ing.Overrides.NoGlobalAuth
	if settings.Canary != nil {
		settings.Canary.IgnoredAnnotations = ignoredOnCanary(annotations, handled, class)
	}
	ignoredInNginxToo := ignoredByNginx(annotations, handled, class)
	ignored := applyUnhandledAnnotations(ing, annotations, handled)
	reportIgnoredAnnotations(annotations, ignored, ignoredInNginxToo, warnings)

	if ing.Protection().IsRequested() {
		protection := ing.EditProtection()
		protection.Annotations = truncateReasons(protection.Annotations)
	}
	ing.Findings = warnings.All()
}

// reportIgnoredAnnotations adds two warnings: one for annotations that only minato ignores, and one for annotations
// that ingress-nginx ignores too. It sorts the keys in ignored into these two groups.
func reportIgnoredAnnotations(annotations map[string]string, ignored, ignoredInNginxToo []string,
	warnings *model.Warnings) {
	var unsupported []string
	for _, key := range ignored {
		value := annotations[key]
		intent, _ := classifyAnnotation(key, value)
		if intent != intentNone || (nginx.IsUnsupported(key) && !isOff(value)) {
			unsupported = append(unsupported, key)
		} else {
			ignoredInNginxToo = append(ignoredInNginxToo, key)
		}
	}
	slices.Sort(ignoredInNginxToo)

	if len(unsupported) > 0 {
		warnings.Add(model.SettingIgnored.Findingf("annotations without effect, because minato does not support them: %s",
			SummarizeNames(unsupported)))
	}
	if len(ignoredInNginxToo) > 0 {
		warnings.Add(model.SettingIgnored.Sharedf("annotations without effect, as in ingress-nginx: %s",
			SummarizeNames(ignoredInNginxToo)))
	}
}

const globalAuthAnnotation = nginx.AnnotationPrefix + "enable-global-auth"

// parseServerSettings reads the annotations that affect all Ingresses with the same host.
func parseServerSettings(annotations map[string]string) model.ServerSettings {
	hasBackendSecret := annotations[nginx.AnnotationPrefix+"proxy-ssl-secret"] != ""
	verify := strings.TrimSpace(annotations[nginx.AnnotationPrefix+"proxy-ssl-verify"])
	return model.ServerSettings{
		RequiresClientCertificate: annotations[nginx.AnnotationPrefix+"auth-tls-secret"] != "",
		VerifiesBackends:          hasBackendSecret && strings.EqualFold(verify, "on"),
	}
}

// parseOverrides reads the annotations with which an Ingress overrides the ConfigMap of ingress-nginx.
func parseOverrides(annotations map[string]string) model.IngressOverrides {
	isFalse := func(key string) bool {
		enabled, err := strconv.ParseBool(annotations[key])
		return err == nil && !enabled
	}
	return model.IngressOverrides{
		NoGlobalAuth:  isFalse(globalAuthAnnotation),
		NoModSecurity: isFalse(nginx.AnnotationPrefix + "enable-modsecurity"),
		SatisfyAny:    strings.Trim(annotations[nginx.AnnotationPrefix+"satisfy"], " \t\r") == "any",
	}
}

// SummarizeNames joins names with commas for a message. A long list is truncated.
func SummarizeNames(names []string) string {
	return strings.Join(plural.Truncate(names, model.MaxWarnings), ", ")
}

// addAliases adds a rule for each server alias. With wwwRedirect, it also adds a rule that redirects "www.HOST" to each
// host, or the reverse if the host begins with "www.". The new names share the TLS entries of their host.
func addAliases(ing *model.Ingress, aliases []string, wwwRedirect bool) {
	aliases = slices.DeleteFunc(aliases, func(alias string) bool {
		return slices.ContainsFunc(ing.Rules, func(rule model.IngressRule) bool { return rule.Host == alias })
	})

	aliasedHost := ing.AliasedHost()
	for _, rule := range slices.Clone(ing.Rules) {
		var added []model.IngressRule
		if rule.Host == aliasedHost {
			for _, alias := range aliases {
				added = append(added, model.IngressRule{Host: alias, IsAlias: true})
			}
			aliases = nil // add the aliases only once, even if the host has several rules
		}

		if wwwRedirect && rule.Host != "" && !strings.HasPrefix(rule.Host, "*") {
			from, hasWWW := strings.CutPrefix(rule.Host, "www.")
			if !hasWWW {
				from = "www." + rule.Host
			}
			added = append(added, model.IngressRule{Host: from, IsAlias: true, RedirectTo: rule.Host})
		}
		ing.Rules = append(ing.Rules, added...)

		// Add the new names to every TLS entry that covers this rule's host.
		for i := range ing.TLS {
			tls := &ing.TLS[i]
			if !slices.Contains(tls.Hosts, rule.Host) {
				continue
			}
			for _, alias := range added {
				tls.Hosts = append(slices.Clip(tls.Hosts), alias.Host)
			}
		}
	}
}

// withDefaultPrefix replaces the custom annotation prefix of a class with nginx.AnnotationPrefix. It drops annotations
// that already had the default prefix, because a controller with a custom prefix ignores them.
func withDefaultPrefix(annotations map[string]string, class *nginx.GlobalConfig) map[string]string {
	if class == nil || class.Flags.AnnotationsPrefix == "" || class.Flags.AnnotationsPrefix == nginx.AnnotationPrefix {
		return annotations
	}

	out := maps.Clone(annotations)
	maps.DeleteFunc(out, func(key, _ string) bool { return strings.HasPrefix(key, nginx.AnnotationPrefix) })
	for key, value := range annotations {
		if name, ok := strings.CutPrefix(key, class.Flags.AnnotationsPrefix); ok {
			delete(out, key)
			out[nginx.AnnotationPrefix+name] = value
		}
	}
	return out
}

// truncateReasons limits the number and length of the reasons why an Ingress fails closed, because each of its routes
// repeats them.
func truncateReasons(reasons []string) []string {
	reasons = plural.Truncate(reasons, model.MaxWarnings)
	for i, reason := range reasons {
		reasons[i] = fmt.Sprintf("%.500s", reason)
	}
	return reasons
}
