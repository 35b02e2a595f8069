// Package query parses the source and the destination of an explain.Query. Objects are named as in kubectl.
package query

import (
	"cmp"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// parser parses a query and looks up the objects that it names.
type parser struct{ *cause.Cluster }

// Parse returns the origin and the destination of the connection that q describes.
func Parse(c *cause.Cluster, q explain.Query) (from explain.Origin, to explain.Destination, err error) {
	q.Namespace = cmp.Or(q.Namespace, "default")
	ps := parser{c}
	to, err = ps.parseDestination(q)
	if err != nil {
		return from, to, err
	}
	from, err = ps.parseOrigin(q)

	// The API server resolves NAME.NAMESPACE.svc itself, without DNS.
	if labels := strings.Split(to.Name, "."); from.IsAPIServer && len(labels) > 2 && labels[2] == "svc" {
		to.Service = model.ServiceName{Namespace: labels[1], Name: labels[0]}
	}
	return from, to, err
}

// notFoundError returns the error for an object that was not found. If the account may not read the object, the error
// says so. Otherwise the message is built from format and v.
func (ps parser) notFoundError(kind string, n model.ObjectName, format string, v ...any) error {
	ref := model.ObjectRef{Kind: kind, ObjectName: n}
	if ps.UnreadReason != nil && ps.UnreadReason(ref) != "" {
		return explain.InvalidQueryf("cannot read %s: %s; ask an administrator for that permission",
			ref, ps.UnreadReason(ref))
	}
	return explain.InvalidQueryf(format, v...)
}

// notFoundSuffix returns the end of a not-found message. For a live cluster that is the formatted kubectl hint, and
// otherwise " in the files".
func (ps parser) notFoundSuffix(format string, v ...any) string {
	return cmp.Or(ps.KubectlAdvice(": "+format, v...), " in the files")
}

// kindAliases maps each kind to its plural and its short name.
var kindAliases = map[string][2]string{
	"Service": {"services", "svc"}, "Ingress": {"ingresses", "ing"}, "Pod": {"pods", "po"}, "Node": {"nodes", "no"},
	"Deployment": {"deployments", "deploy"}, "StatefulSet": {"statefulsets", "sts"}, "DaemonSet": {"daemonsets", "ds"},
	"ReplicaSet": {"replicasets", "rs"}, "ReplicationController": {"replicationcontrollers", "rc"},
	"Job": {"jobs", "job"}, "CronJob": {"cronjobs", "cj"},
	model.KindGateway: {"gateways", "gtw"}, model.KindHTTPRoute: {"httproutes", "httproute"},
	model.KindGRPCRoute: {"grpcroutes", "grpcroute"}, model.KindTLSRoute: {"tlsroutes", "tlsroute"},
	model.KindTCPRoute: {"tcproutes", "tcproute"}, model.KindUDPRoute: {"udproutes", "udproute"},
}

// splitKind splits a text such as "svc/web" or "deployments.apps/web" into the canonical kind and the rest. It returns
// two empty strings if text does not start with a known kind.
func splitKind(text string) (kind, rest string) {
	written, rest, _ := strings.Cut(text, "/")
	written, group, _ := strings.Cut(strings.ToLower(written), ".")
	if rest == "" || !slices.Contains([]string{"", "apps", "batch", "networking.k8s.io", model.GatewayGroup}, group) {
		return "", ""
	}

	for kind, names := range kindAliases {
		if written == strings.ToLower(kind) || slices.Contains(names[:], written) {
			return kind, rest
		}
	}
	return "", ""
}

func isWorkload(kind string) bool {
	return !slices.Contains([]string{"", "Service", "Ingress", "Pod", "Node"}, kind) &&
		!slices.Contains(gatewayKinds, kind)
}

// parseObjectName parses NAME or NAMESPACE/NAME. namespace is the default.
func parseObjectName(text, namespace string) model.ObjectName {
	if strings.Contains(text, "/") {
		return explain.ParseObjectName(text)
	}
	return model.ObjectName{Namespace: namespace, Name: text}
}

// findPod returns the pod n, or a pod of the workload n, preferably a ready one. It fails if the pod has no IP address.
func (ps parser) findPod(kind string, n model.ObjectName) (p model.Pod, err error) {
	found := false
	switch {
	case ps.Pods == nil:
	case kind == "Pod":
		p, found = ps.Pods.Pod(n.Namespace, n.Name)
	default:
		isUnusable := func(p model.Pod) bool { return !p.Addr.IsValid() || p.NotReadyReason != "" }
		for _, other := range ps.Pods.PodsInNamespace(n.Namespace) {
			if isOwnedBy(other, kind, n.Name) && (!found || (isUnusable(p) && !isUnusable(other))) {
				p = other
				found = true
			}
		}
	}

	// The user may have forgotten -n, so look for the name in the other namespaces.
	if !found && ps.FromManifests && ps.Pods != nil {
		for _, other := range ps.Pods.PodsOnNode(ps.DefaultNode().Name) { // in manifests, this node has all pods
			if (kind == "Pod" && other.Name == n.Name) || isOwnedBy(other, kind, n.Name) {
				return p, explain.InvalidQueryf("%s %s is in namespace %s, not in %s; add -n %[3]s", kind, n.Name, other.Namespace,
					n.Namespace)
			}
		}
	}

	hint := ps.notFoundSuffix("`kubectl get pods -n %s` shows all pods", n.Namespace)
	switch {
	case !found && kind == "Pod":
		return p, explain.InvalidQueryf("there is no pod %s%s", n, hint)
	case !found:
		return p, explain.InvalidQueryf("there is no pod of %s %s%s", kind, n, hint)
	case !p.Addr.IsValid():
		return p, explain.InvalidQueryf(
			"pod %s/%s has no address yet: `kubectl -n %[1]s describe pod %[2]s` says what it waits for", p.Namespace, p.Name)
	}
	return p, nil
}

// isOwnedBy reports whether pod p belongs to the workload with the given kind and name.
func isOwnedBy(p model.Pod, kind, name string) bool {
	if p.Owner == kind+" "+name {
		return true
	}

	switch kind {
	case "CronJob": // its Jobs are named NAME-NUMBER
		suffix, ok := strings.CutPrefix(p.Owner, "Job "+name+"-")
		return ok && strings.Trim(suffix, "0123456789") == ""
	case "ReplicaSet": // p.Owner is the Deployment, so match the ReplicaSet by the prefix of the pod's name
		return strings.HasPrefix(p.Owner, "Deployment ") && strings.HasPrefix(p.Name, name+"-")
	}
	return false
}

// ingressURL returns a URL for the first path of an Ingress. For a canary, it uses the first path on which the canary
// takes a share of the traffic.
func (ps parser) ingressURL(n model.IngressName) (string, error) {
	ing := ps.Snapshot.Ingress(n)
	if ing == nil {
		return "", ps.notFoundError("Ingress", n, "there is no Ingress %s%s", n,
			ps.notFoundSuffix("`kubectl get ingresses -A` lists all Ingresses"))
	}

	u := url.URL{Scheme: "http", Path: "/"}
	if len(ing.TLS) > 0 || cause.HasPassthroughAnnotation(ing) {
		u.Scheme = "https"
	}

	if len(ing.Rules) > 0 {
		u.Host = strings.Replace(ing.Rules[0].Host, "*", "any", 1)
		if len(ing.Rules[0].Paths) > 0 {
			u.Path = ExamplePath(ing, ing.Rules[0].Paths[0].Path)
		}
	}

	for _, p := range ps.RoutePlan("").CanaryPaths(ing) {
		if !p.SameBackend {
			u.Host = strings.Replace(p.Host, "*", "any", 1)
			u.Path = ExamplePath(ps.Snapshot.Ingress(p.MainIngress), p.Path)
			break
		}
	}

	// If the rule has no host, use the address of the Ingress, or else a placeholder.
	if len(ing.Addrs) > 0 {
		port := map[string]uint16{"http": 80, "https": 443}[u.Scheme]
		u.Host = cmp.Or(u.Host, netip.AddrPortFrom(ing.Addrs[0], port).String())
	}

	u.Host = cmp.Or(u.Host, "any.invalid")
	return u.String(), nil
}

// ExamplePath returns a request path that the given path of Ingress i is meant to match.
func ExamplePath(i *model.Ingress, path string) string {
	if i.UseRegex || i.Policy().Rewrite != nil { // with a rewrite-target, paths are regular expressions too
		return literalPrefix(path)
	}
	return path
}

// literalPrefix returns the start of a regular expression, up to its first metacharacter.
func literalPrefix(expression string) string {
	expression = strings.TrimPrefix(expression, "^")
	if end := strings.IndexAny(expression, `([{*+?|$\`); end >= 0 {
		return strings.TrimSuffix(expression[:end], ".")
	}
	return expression
}

// CandidateNamespaces returns the namespaces that a query may refer to, in addition to Query.Namespace. A user without
// cluster-wide permissions can try to read these.
func CandidateNamespaces(q explain.Query) (namespaces []string) {
	for _, text := range []string{q.From, q.To} {
		text, _ = cutProtocol(text)
		text, _, _ = strings.Cut(text, "=")
		if _, rest := splitKind(text); strings.Contains(rest, "/") {
			namespaces = append(namespaces, explain.ParseObjectName(rest).Namespace)
		}
	}

	// Take the namespace from a DNS name: it is the label before .svc, or else possibly the last label.
	ps := parser{cause.New(explain.World{Snapshot: model.EmptySnapshot()})}
	d, _ := ps.parseDestination(q) // an invalid destination is reported later, by Explain
	if labels := strings.Split(strings.TrimSuffix(d.Name, "."), "."); len(labels) > 1 {
		if svcIndex := slices.Index(labels, "svc"); svcIndex > 0 {
			return append(namespaces, labels[svcIndex-1])
		}
		namespaces = append(namespaces, labels[len(labels)-1])
	}
	return namespaces
}
