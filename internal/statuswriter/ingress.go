package statuswriter

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/flowcontrol"

	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/source"
	sourceingress "minato/internal/source/ingress"
	"minato/internal/statuswriter/events"
	"minato/internal/statuswriter/proxyservice"
)

// IngressComponent is the name under which an IngressWriter reports; it belongs to no node.
const IngressComponent = "ingress status"

// IngressConfig is what an IngressWriter works with. Settle may be left out.
type IngressConfig struct {
	API // with Listening, its Client may create IngressClasses, Services and EndpointSlices
	// ProxyPorts returns the ports of a node's proxy; known is false while the proxy has only just started.
	//
	// nil: the proxies run on a cluster, whose manifests have the IngressClass and the Service in front,
	// whose selector makes Kubernetes keep the endpoints. Then the writer only writes the status of Ingresses.
	ProxyPorts func(node string) (ports routes.Ports, known bool)
	// ListensOnTargetPort is Listening for a target port of a class with its own address. nil: their Services are not
	// written.
	ListensOnTargetPort func(node string, port uint16) (listening, known bool)
	HostPorts           *HostPortIndex  // nil: no pod has a port of a proxy
	Changed             <-chan struct{} // receives when a result of Listening or HostPorts has changed
	Pods                *IngressPods    // nil: the proxies run in the namespaces of the nodes
	ReportDelay         time.Duration   // how long a problem must last before it is reported; 2 s if left out
	// ProxyPlan returns the plan of a proxy in this process, with which the writer shares memory. It may be nil.
	ProxyPlan func() *routes.Plan
}

// IngressWriter writes the addresses of the HTTP proxies into the status of every Ingress of minato, records Events
// about its problems, and with IngressConfig.ProxyPorts also keeps the Service that gives the proxies an address of
// their own. One process of the cluster runs one.
type IngressWriter struct {
	cfg      IngressConfig
	plan     *routes.Plan
	problems *events.Recorder
	wanted   time.Time                           // since when there is an Ingress to serve; zero: there is none
	classed  bool                                // the IngressClass exists, or is not needed
	given    map[model.IngressName]ingressStatus // of Ingresses that are or were served here
	written  ingressState
	pods     podsState // only with IngressConfig.Pods
	logged   string    // problem of the default certificate

	fronts        ingressFronts
	lostAt        map[string]time.Time  // since when a class lacks its own address
	classProblems map[classProblem]bool // that were logged
}

// ingressState is everything on which the status of Ingresses and the Events about them depend.
type ingressState struct {
	version   int // of the plan
	locations string
}

// proxy is a node whose proxy takes requests.
type proxy struct {
	*model.Node
	ports routes.Ports
	taken bool // a pod has one of the ports as its hostPort
}

// NewIngressWriter makes an IngressWriter. It does nothing before Run.
func NewIngressWriter(cfg IngressConfig) *IngressWriter {
	cfg.ReportDelay = cmp.Or(cfg.ReportDelay, settleTime)
	return &IngressWriter{
		cfg:      cfg,
		plan:     routes.New(model.EmptySnapshot()),
		problems: cfg.newRecorder(nil),
		lostAt:   map[string]time.Time{},
		fronts: ingressFronts{
			servesTarget: cfg.ListensOnTargetPort,
			targets:      map[string]routes.Ports{},
			writer: proxyservice.Writer{
				Client:       cfg.Client,
				FieldManager: frontManager,
				RateLimiter:  flowcontrol.NewTokenBucketRateLimiter(writesPerSecond, writesBurst),
			},
		},
	}
}

// Run writes until ctx ends, and then returns nil.
func (w *IngressWriter) Run(ctx context.Context) error {
	defer w.problems.Start(ctx)()

	return w.cfg.WatchSnapshots(ctx, w.cfg.Changed, func(s *model.Snapshot, due bool) time.Duration {
		if !s.IngressesSynced {
			return 0
		}

		if problem := s.DefaultCertificateProblem; problem != w.logged {
			w.logged = problem
			if problem != "" {
				w.cfg.Log.Warn("the default certificate of Ingresses is missing", "error", problem)
			}
		}

		again, err := w.round(ctx, s, due)
		if ctx.Err() != nil {
			return 0
		}

		w.cfg.Board.Report("", IngressComponent, s.Revision, err)
		if err != nil {
			w.cfg.Log.Warn("cannot write the status of Ingresses; trying again", "error", err)
			return retryAfter
		}
		return again
	})
}

// round writes what differs, and returns after which time to look again; 0 means when something changes, or at the time
// that an earlier round has returned. due says that this time has come.
func (w *IngressWriter) round(ctx context.Context, s *model.Snapshot, due bool) (after time.Duration, err error) {
	w.problems.SetPaused(true) // many statuses take longer than Settle
	defer w.problems.SetPaused(false)

	w.follow(s)
	w.logClasses(s)
	if w.cfg.Pods != nil {
		return w.roundForPods(ctx, s, due)
	}

	nodes := w.leaveOutTaken(listening(s, s.Service(ProxyService), w.cfg.ProxyPorts))
	var errs []error
	if w.cfg.ProxyPorts != nil {
		if err := w.ensureClass(ctx); err != nil {
			return 0, err
		}
		errs = append(errs, w.fronts.reconcileShared(ctx, s, w.plan, nodes))
	}

	if w.cfg.ListensOnTargetPort != nil {
		errs = append(errs, w.fronts.reconcileClasses(ctx, s, w.plan))
	}

	at := map[string]location{}
	var wait time.Duration
	at[""], wait = w.locateShared(s, nodes)
	for _, class := range w.plan.DedicatedClasses() {
		l, left := w.locateClass(s, class)
		at[class], wait = l, earlier(wait, left)
	}

	state := ingressState{w.plan.IngressVersion(), fmt.Sprint(at)}
	if state == w.written && wait == 0 && !due {
		return 0, errors.Join(errs...) // only endpoints have changed
	}

	w.written = ingressState{}
	if err = w.writeStatuses(ctx, s, at); err == nil && wait == 0 {
		w.written = state
	}

	w.report(s, at)
	return wait, errors.Join(append(errs, err)...)
}

// follow plans the Ingresses of a snapshot, but not its routes.
func (w *IngressWriter) follow(s *model.Snapshot) {
	only := *s
	only.GatewayAPI.Routes = model.EmptySnapshot().GatewayAPI.Routes
	w.plan = w.plan.Next(&only)
	if w.cfg.ProxyPlan != nil {
		w.plan = w.plan.ShareIngresses(w.cfg.ProxyPlan())
	}
}

// locateShared returns the address that classes share. wait is how long a load balancer still has to give one.
func (w *IngressWriter) locateShared(s *model.Snapshot, nodes []proxy) (at location, wait time.Duration) {
	at.status.addrs, wait = w.addresses(s, nodes)
	at.keep = wait > 0
	switch {
	case !at.status.empty() || at.keep:
	case w.cfg.ProxyPorts == nil:
		at.nowhere = fmt.Sprintf("it has no address, because Service %s has no ready endpoint; install the manifests of "+
			"minato-agent, and see whether its pods are ready", ProxyService)
	case len(nodes) > 0:
		at.nowhere = fmt.Sprintf(
			"it has no address: another program has port 80 or 443 of the node, and Service %s has no address of its own; "+
				"give load balancers a range (minato up --lb-range), or stop that program and start minato again", ProxyService)
	}

	if f := s.Service(ProxyService); f != nil {
		if text, stranded := w.cfg.outside(s.LoadBalancing, f.LoadBalancerAddrs); stranded {
			at.nowhere = "its address " + text
		}
	}
	return at, wait
}

// writeStatuses gives each Ingress the location of its address.
func (w *IngressWriter) writeStatuses(ctx context.Context, s *model.Snapshot, at map[string]location) error {
	var errs []error
	given := map[model.IngressName]ingressStatus{}
	for i := range s.Ingresses() {
		want, has := published(i), statusOf(i)
		switch had, ours := w.given[i.Name]; {
		case !i.Served && !ours:
			continue
		case !i.Served: // its class has changed: what was given is taken back, what others gave is not
			given[i.Name] = had
			if !has.equal(had) {
				continue
			}
		case !want.empty():
			given[i.Name] = want
		case at[i.DedicatedClass].keep:
			given[i.Name] = has
			continue
		default:
			want = at[i.DedicatedClass].status
			given[i.Name] = want
		}

		if !has.equal(want) {
			errs = append(errs, w.writeStatus(ctx, i, want))
		}
	}

	w.given = given
	return errors.Join(errs...)
}

// ensureClass creates the IngressClass, once, where the cluster has none at all: as the default one, so that an
// Ingress without a class is served.
func (w *IngressWriter) ensureClass(ctx context.Context) error {
	if w.classed {
		return nil
	}

	classes := w.cfg.Client.NetworkingV1().IngressClasses()
	all, err := classes.List(ctx, metav1.ListOptions{Limit: 1})
	if err == nil && len(all.Items) == 0 {
		_, err = classes.Create(ctx, &networkingv1.IngressClass{
			ObjectMeta: metav1.ObjectMeta{
				Name:        source.DefaultIngressClass,
				Annotations: map[string]string{networkingv1.AnnotationIsDefaultIngressClass: "true"},
			},
			Spec: networkingv1.IngressClassSpec{Controller: sourceingress.ControllerName},
		}, metav1.CreateOptions{})
	}

	if err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("create the IngressClass: %w", err)
	}

	w.classed = true
	return nil
}

// addresses is where Ingresses are reachable: at the load balancer's address, else at the nodes' whose proxies have the
// usual ports. A load balancer gets a moment to give one, so that the status does not change twice.
func (w *IngressWriter) addresses(s *model.Snapshot, nodes []proxy) (addrs []netip.Addr, wait time.Duration) {
	if w.plan.Empty() {
		w.wanted = time.Time{}
		return nil, 0
	}
	if w.wanted.IsZero() {
		w.wanted = time.Now()
	}

	if f := s.Service(ProxyService); f != nil && len(nodes) > 0 {
		addrs = w.withoutStranded(s, f.LoadBalancerAddrs, f)
		if len(addrs) > 0 {
			return addrs, 0
		}
	}

	if left := w.cfg.ReportDelay - time.Since(w.wanted); left > 0 {
		return nil, left
	}

	for _, n := range nodes {
		if (n.ports == routes.DefaultPorts && !n.taken) || w.cfg.ProxyPorts == nil {
			addrs = append(addrs, n.Addrs...)
		}
	}
	return addrs, 0
}

func (w *IngressWriter) writeStatus(ctx context.Context, i *model.Ingress, status ingressStatus) error {
	all := []networkingv1.IngressLoadBalancerIngress{}
	for _, a := range status.addrs {
		all = append(all, networkingv1.IngressLoadBalancerIngress{IP: a.String()})
	}

	for _, host := range status.hosts {
		all = append(all, networkingv1.IngressLoadBalancerIngress{Hostname: host})
	}

	list, _ := json.Marshal(all) // objects of the API can always be encoded
	patch := fmt.Appendf(nil, `{"status":{"loadBalancer":{"ingress":%s}}}`, list)
	_, err := w.cfg.Client.NetworkingV1().Ingresses(i.Name.Namespace).Patch(ctx, i.Name.Name, types.MergePatchType, patch,
		metav1.PatchOptions{FieldManager: frontManager}, "status")
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("write the status of Ingress %s: %w", i.Name, err)
	}
	return nil
}

// report records an Event for every problem that lasts. at has the problem of all Ingresses at each address, if any.
func (w *IngressWriter) report(s *model.Snapshot, at map[string]location) {
	all := events.ProblemsByObject{}
	for i := range s.Ingresses() {
		o := model.ConfigObject{APIVersion: "networking.k8s.io/v1", Kind: "Ingress", Name: i.Name, UID: i.UID}
		if found := w.plan.Findings(i.Name); len(found) > 0 {
			all[o] = events.FromFindings(found)
		}
		if common := at[i.DedicatedClass].nowhere; common != "" && i.Served && published(i).empty() {
			all.Add(o, events.NotAsWritten, common)
		}
	}
	w.problems.Replace("Ingresses", w.cfg.ReportDelay, all)
}
