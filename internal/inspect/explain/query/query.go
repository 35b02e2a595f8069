// Package query reads the source and the destination of an explain.Query, with names as kubectl writes them.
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

// reader looks up the objects that a question names.
type reader struct{ *cause.Cluster }

// Parse returns where the connection of a question starts, and where it goes.
func Parse(c *cause.Cluster, q explain.Query) (from explain.Origin, to explain.Destination, err error) {
	q.Namespace = cmp.Or(q.Namespace, "default")
	if to, err = (reader{c}).destination(q); err == nil {
		from, err = reader{c}.origin(q)
	}
	if labels := strings.Split(to.Name, "."); from.APIServer && len(labels) > 2 && labels[2] == "svc" { // it asks no DNS
		to.Service = model.ServiceName{Namespace: labels[1], Name: labels[0]}
	}
	return from, to, err
}

// missing returns the error for an object that is not known. format is for one that does not exist.
func (w reader) missing(kind string, n model.ObjectName, format string, v ...any) error {
	if ref := (model.ObjectRef{Kind: kind, ObjectName: n}); w.UnreadReason != nil && w.UnreadReason(ref) != "" {
		return explain.InvalidQueryf("cannot read %s: %s; ask an administrator for that permission", ref, w.UnreadReason(ref))
	}
	return explain.InvalidQueryf(format, v...)
}

// lookWith ends an error about a missing object: with a command that lists such objects, or else with the files.
func (w reader) lookWith(format string, v ...any) string {
	return cmp.Or(w.KubectlAdvice(": "+format, v...), " in the files")
}

// kinds has the plural and the short name of each kind.
var kinds = map[string][2]string{
	"Service": {"services", "svc"}, "Ingress": {"ingresses", "ing"}, "Pod": {"pods", "po"}, "Node": {"nodes", "no"},
	"Deployment": {"deployments", "deploy"}, "StatefulSet": {"statefulsets", "sts"}, "DaemonSet": {"daemonsets", "ds"},
	"ReplicaSet": {"replicasets", "rs"}, "ReplicationController": {"replicationcontrollers", "rc"},
	"Job": {"jobs", "job"}, "CronJob": {"cronjobs", "cj"},
	model.KindGateway: {"gateways", "gtw"}, model.KindHTTPRoute: {"httproutes", "httproute"},
	model.KindGRPCRoute: {"grpcroutes", "grpcroute"}, model.KindTLSRoute: {"tlsroutes", "tlsroute"},
	model.KindTCPRoute: {"tcproutes", "tcproute"}, model.KindUDPRoute: {"udproutes", "udproute"},
}

// kindOf splits KIND/REST. The kind may have any case and an API group. It is empty if the text has another form.
func kindOf(text string) (kind, rest string) {
	written, rest, _ := strings.Cut(text, "/")
	written, group, _ := strings.Cut(strings.ToLower(written), ".")
	if rest == "" || !slices.Contains([]string{"", "apps", "batch", "networking.k8s.io", model.GatewayGroup}, group) {
		return "", ""
	}
	for kind, names := range kinds {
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

// inNamespace reads NAME or NAMESPACE/NAME.
func inNamespace(text, namespace string) model.ObjectName {
	if strings.Contains(text, "/") {
		return explain.ParseObjectName(text)
	}
	return model.ObjectName{Namespace: namespace, Name: text}
}

// podOf returns a pod that has an address: the one with a name, or one of a workload, if possible a ready one.
func (w reader) podOf(kind string, n model.ObjectName) (p model.Pod, err error) {
	found := false
	switch {
	case w.Pods == nil:
	case kind == "Pod":
		p, found = w.Pods.Pod(n.Namespace, n.Name)
	default:
		unfit := func(p model.Pod) bool { return !p.Addr.IsValid() || p.NotReadyReason != "" }
		for _, other := range w.Pods.PodsInNamespace(n.Namespace) {
			if ownedBy(other, kind, n.Name) && (!found || (unfit(p) && !unfit(other))) {
				p = other
				found = true
			}
		}
	}

	if !found && w.FromManifests && w.Pods != nil {
		for _, other := range w.Pods.PodsOnNode(w.DefaultNode().Name) { // the pods of manifests are all on one node
			if (kind == "Pod" && other.Name == n.Name) || ownedBy(other, kind, n.Name) {
				return p, explain.InvalidQueryf("%s %s is in namespace %s, not in %s; add -n %[3]s", kind, n.Name, other.Namespace,
					n.Namespace)
			}
		}
	}

	switch hint := w.lookWith("`kubectl get pods -n %s` shows all pods", n.Namespace); {
	case !found && kind == "Pod":
		return p, explain.InvalidQueryf("there is no pod %s%s", n, hint)
	case !found:
		return p, explain.InvalidQueryf("there is no pod of %s %s%s", kind, n, hint)
	case !p.Addr.IsValid():
		return p, explain.InvalidQueryf("pod %s/%s has no address yet: `kubectl -n %[1]s describe pod %[2]s` says what it "+
			"waits for",
			p.Namespace, p.Name)
	}
	return p, nil
}

// ownedBy reports whether a workload has made a pod. A CronJob names its Jobs after itself and a number.
func ownedBy(p model.Pod, kind, name string) bool {
	run, ofJob := strings.CutPrefix(p.Owner, "Job "+name+"-")
	return p.Owner == kind+" "+name || (kind == "CronJob" && ofJob && strings.Trim(run, "0123456789") == "") ||
		(kind == "ReplicaSet" && strings.HasPrefix(p.Owner, "Deployment ") && strings.HasPrefix(p.Name, name+"-"))
}

// urlOf returns a URL for the first path of an Ingress. For a canary, that is the first path whose requests it shares.
func (w reader) urlOf(n model.IngressName) (string, error) {
	i := w.Snapshot.Ingress(n)
	if i == nil {
		return "", w.missing("Ingress", n, "there is no Ingress %s%s", n,
			w.lookWith("`kubectl get ingresses -A` lists all Ingresses"))
	}

	u := url.URL{Scheme: "http", Path: "/"}
	if len(i.TLS) > 0 || cause.HasPassthroughAnnotation(i) {
		u.Scheme = "https"
	}

	if len(i.Rules) > 0 {
		u.Host = strings.Replace(i.Rules[0].Host, "*", "any", 1)
		if len(i.Rules[0].Paths) > 0 {
			u.Path = ExamplePath(i, i.Rules[0].Paths[0].Path)
		}
	}

	for _, p := range w.RoutePlan("").CanaryPaths(i) {
		if !p.SameBackend {
			u.Host = strings.Replace(p.Host, "*", "any", 1)
			u.Path = ExamplePath(w.Snapshot.Ingress(p.MainIngress), p.Path)
			break
		}
	}

	if len(i.Addrs) > 0 {
		port := map[string]uint16{"http": 80, "https": 443}[u.Scheme]
		u.Host = cmp.Or(u.Host, netip.AddrPortFrom(i.Addrs[0], port).String())
	}

	u.Host = cmp.Or(u.Host, "any.invalid")
	return u.String(), nil
}

// ExamplePath returns the path of a request that a path of an Ingress is meant for.
func ExamplePath(i *model.Ingress, path string) string {
	if i.UseRegex || i.Policy().Rewrite != nil { // a rewrite-target turns paths into expressions too
		return literalStart(path)
	}
	return path
}

// literalStart returns the beginning of a regular expression that matches itself.
func literalStart(expression string) string {
	expression = strings.TrimPrefix(expression, "^")
	if end := strings.IndexAny(expression, `([{*+?|$\`); end >= 0 {
		return strings.TrimSuffix(expression[:end], ".")
	}
	return expression
}

// CandidateNamespaces returns the namespaces that a question may be about, beside Query.Namespace. An account without
// rights for the whole cluster can try them.
func CandidateNamespaces(q explain.Query) (all []string) {
	for _, text := range []string{q.From, q.To} {
		text, _ = cutProtocol(text)
		text, _, _ = strings.Cut(text, "=")
		if _, rest := kindOf(text); strings.Contains(rest, "/") {
			all = append(all, explain.ParseObjectName(rest).Namespace)
		}
	}

	d, _ := reader{cause.New(explain.World{Snapshot: model.EmptySnapshot()})}.destination(q) // Explain reports the error
	if labels := strings.Split(strings.TrimSuffix(d.Name, "."), "."); len(labels) > 1 {
		if at := slices.Index(labels, "svc"); at > 0 {
			return append(all, labels[at-1])
		}
		all = append(all, labels[len(labels)-1])
	}
	return all
}
