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
	cfg               IngressConfig
	plan              *routes.Plan
	problems          *events.Recorder
	hasIngressesSince time.Time                           // since when there is an Ingress to serve; zero: there is none
	classEnsured      bool                                // the IngressClass exists, or is not needed
	assignedStatuses  map[model.IngressName]ingressStatus // of Ingresses that are or were served here
	writtenState      ingressState
	pods              podsState // only with IngressConfig.Pods
	loggedCertProblem string    // problem of the default certificate

	services            serviceReconciler
	noAddressSince      map[string]time.Time  // since when a class lacks its own address
	loggedClassProblems map[classProblem]bool // that were logged
}

// ingressState is everything on which the status of Ingresses and the Events about them depend.
type ingressState struct {
	planVersion int // of the plan
	locations   string
}

// proxyNode is a node whose proxy takes requests.
type proxyNode struct {
	*model.Node
	ports           routes.Ports
	hasPortConflict bool // a pod has one of the ports as its hostPort
}

// NewIngressWriter makes an IngressWriter. It does nothing before Run.
func NewIngressWriter(cfg IngressConfig) *IngressWriter {
	cfg.ReportDelay = cmp.Or(cfg.ReportDelay, defaultReportDelay)
	return &IngressWriter{
		cfg:            cfg,
		plan:           routes.New(model.EmptySnapshot()),
		problems:       cfg.newRecorder(nil),
		noAddressSince: map[string]time.Time{},
		services: serviceReconciler{
			listensOnTargetPort: cfg.ListensOnTargetPort,
			targetsByClass:      map[string]routes.Ports{},
			writer: proxyservice.Writer{
				Client:       cfg.Client,
				FieldManager: ingressFieldManager,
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

		if problem := s.DefaultCertificateProblem; problem != w.loggedCertProblem {
			w.loggedCertProblem = problem
			if problem != "" {
				w.cfg.Log.Warn("the default certificate of Ingresses is missing", "error", problem)
			}
		}

		requeueAfter, err := w.reconcile(ctx, s, due)
		if ctx.Err() != nil {
			return 0
		}

		w.cfg.Board.Report("", IngressComponent, s.Revision, err)
		if err != nil {
			w.cfg.Log.Warn("cannot write the status of Ingresses; trying again", "error", err)
			return retryDelay
		}
		return requeueAfter
	})
}

// reconcile writes what differs, and returns after which time to look again; 0 means when something changes, or at the time
// that an earlier round has returned. due says that this time has come.
func (w *IngressWriter) reconcile(ctx context.Context, s *model.Snapshot, due bool) (requeueAfter time.Duration, err error) {
	w.problems.SetPaused(true) // many statuses take longer than Settle
	defer w.problems.SetPaused(false)

	w.updatePlan(s)
	w.logClassProblems(s)
	if w.cfg.Pods != nil {
		return w.reconcileForPods(ctx, s, due)
	}

	nodes := w.excludeConflictingNodes(listeningNodes(s, s.Service(ProxyService), w.cfg.ProxyPorts))
	var errs []error
	if w.cfg.ProxyPorts != nil {
		if err := w.ensureClass(ctx); err != nil {
			return 0, err
		}
		errs = append(errs, w.services.reconcileShared(ctx, s, w.plan, nodes))
	}

	if w.cfg.ListensOnTargetPort != nil {
		errs = append(errs, w.services.reconcileClasses(ctx, s, w.plan))
	}

	locations := map[string]location{}
	var wait time.Duration
	locations[""], wait = w.locateShared(s, nodes)
	for _, class := range w.plan.DedicatedClasses() {
		l, left := w.locateClass(s, class)
		locations[class], wait = l, shorterWait(wait, left)
	}

	state := ingressState{w.plan.IngressVersion(), fmt.Sprint(locations)}
	if state == w.writtenState && wait == 0 && !due {
		return 0, errors.Join(errs...) // only endpoints have changed
	}

	w.writtenState = ingressState{}
	if err = w.writeStatuses(ctx, s, locations); err == nil && wait == 0 {
		w.writtenState = state
	}

	w.recordProblems(s, locations)
	return wait, errors.Join(append(errs, err)...)
}

// updatePlan plans the Ingresses of a snapshot, but not its routes.
func (w *IngressWriter) updatePlan(s *model.Snapshot) {
	withoutRoutes := *s
	withoutRoutes.GatewayAPI.Routes = model.EmptySnapshot().GatewayAPI.Routes
	w.plan = w.plan.Next(&withoutRoutes)
	if w.cfg.ProxyPlan != nil {
		w.plan = w.plan.ShareIngresses(w.cfg.ProxyPlan())
	}
}

// locateShared returns the address that classes share. wait is how long a load balancer still has to give one.
func (w *IngressWriter) locateShared(s *model.Snapshot, nodes []proxyNode) (loc location, wait time.Duration) {
	loc.status.addrs, wait = w.sharedAddrs(s, nodes)
	loc.keepStatus = wait > 0
	switch {
	case !loc.status.isEmpty() || loc.keepStatus:
	case w.cfg.ProxyPorts == nil:
		loc.noAddressReason = fmt.Sprintf("it has no address, because Service %s has no ready endpoint; install the manifests of "+
			"minato-agent, and see whether its pods are ready", ProxyService)
	case len(nodes) > 0:
		loc.noAddressReason = fmt.Sprintf(
			"it has no address: another program has port 80 or 443 of the node, and Service %s has no address of its own; "+
				"give load balancers a range (minato up --lb-range), or stop that program and start minato again", ProxyService)
	}

	if svc := s.Service(ProxyService); svc != nil {
		if text, stranded := w.cfg.explainOutsideNetwork(s.LoadBalancing, svc.LoadBalancerAddrs); stranded {
			loc.noAddressReason = "its address " + text
		}
	}
	return loc, wait
}

// writeStatuses gives each Ingress the location of its address.
func (w *IngressWriter) writeStatuses(ctx context.Context, s *model.Snapshot, locations map[string]location) error {
	var errs []error
	assigned := map[model.IngressName]ingressStatus{}
	for ing := range s.Ingresses() {
		want, current := statusFromPublishFlag(ing), statusOf(ing)
		switch had, ours := w.assignedStatuses[ing.Name]; {
		case !ing.Served && !ours:
			continue
		case !ing.Served: // its class has changed: what was given is taken back, what others gave is not
			assigned[ing.Name] = had
			if !current.equal(had) {
				continue
			}
		case !want.isEmpty():
			assigned[ing.Name] = want
		case locations[ing.DedicatedClass].keepStatus:
			assigned[ing.Name] = current
			continue
		default:
			want = locations[ing.DedicatedClass].status
			assigned[ing.Name] = want
		}

		if !current.equal(want) {
			errs = append(errs, w.writeStatus(ctx, ing, want))
		}
	}

	w.assignedStatuses = assigned
	return errors.Join(errs...)
}

// ensureClass creates the IngressClass, once, where the cluster has none at all: as the default one, so that an
// Ingress without a class is served.
func (w *IngressWriter) ensureClass(ctx context.Context) error {
	if w.classEnsured {
		return nil
	}

	classes := w.cfg.Client.NetworkingV1().IngressClasses()
	existing, err := classes.List(ctx, metav1.ListOptions{Limit: 1})
	if err == nil && len(existing.Items) == 0 {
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

	w.classEnsured = true
	return nil
}

// sharedAddrs is where Ingresses are reachable: at the load balancer's address, else at the nodes' whose proxies have the
// usual ports. A load balancer gets a moment to give one, so that the status does not change twice.
func (w *IngressWriter) sharedAddrs(s *model.Snapshot, nodes []proxyNode) (addrs []netip.Addr, wait time.Duration) {
	if w.plan.Empty() {
		w.hasIngressesSince = time.Time{}
		return nil, 0
	}
	if w.hasIngressesSince.IsZero() {
		w.hasIngressesSince = time.Now()
	}

	if svc := s.Service(ProxyService); svc != nil && len(nodes) > 0 {
		addrs = w.withoutStranded(s, svc.LoadBalancerAddrs, svc)
		if len(addrs) > 0 {
			return addrs, 0
		}
	}

	if remaining := w.cfg.ReportDelay - time.Since(w.hasIngressesSince); remaining > 0 {
		return nil, remaining
	}

	for _, n := range nodes {
		if (n.ports == routes.DefaultPorts && !n.hasPortConflict) || w.cfg.ProxyPorts == nil {
			addrs = append(addrs, n.Addrs...)
		}
	}
	return addrs, 0
}

func (w *IngressWriter) writeStatus(ctx context.Context, i *model.Ingress, status ingressStatus) error {
	entries := []networkingv1.IngressLoadBalancerIngress{}
	for _, a := range status.addrs {
		entries = append(entries, networkingv1.IngressLoadBalancerIngress{IP: a.String()})
	}

	for _, host := range status.hosts {
		entries = append(entries, networkingv1.IngressLoadBalancerIngress{Hostname: host})
	}

	list, _ := json.Marshal(entries) // objects of the API can always be encoded
	patch := fmt.Appendf(nil, `{"status":{"loadBalancer":{"ingress":%s}}}`, list)
	_, err := w.cfg.Client.NetworkingV1().Ingresses(i.Name.Namespace).Patch(ctx, i.Name.Name, types.MergePatchType, patch,
		metav1.PatchOptions{FieldManager: ingressFieldManager}, "status")
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("write the status of Ingress %s: %w", i.Name, err)
	}
	return nil
}

// recordProblems records an Event for every problem that lasts. at has the problem of all Ingresses at each address, if any.
func (w *IngressWriter) recordProblems(s *model.Snapshot, locations map[string]location) {
	problems := events.ProblemsByObject{}
	for i := range s.Ingresses() {
		o := model.ConfigObject{APIVersion: "networking.k8s.io/v1", Kind: "Ingress", Name: i.Name, UID: i.UID}
		if findings := w.plan.Findings(i.Name); len(findings) > 0 {
			problems[o] = events.FromFindings(findings)
		}
		if reason := locations[i.DedicatedClass].noAddressReason; reason != "" && i.Served && statusFromPublishFlag(i).isEmpty() {
			problems.Add(o, events.NotAsWritten, reason)
		}
	}
	w.problems.Replace("Ingresses", w.cfg.ReportDelay, problems)
}
