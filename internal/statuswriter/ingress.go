package statuswriter

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/flowcontrol"

	"minato/internal/model"
	routes "minato/internal/route"
	"minato/internal/statuswriter/events"
	"minato/internal/statuswriter/proxyservice"
)

// IngressComponent is the cluster-wide component name under which an IngressWriter reports to the status board.
const IngressComponent = "ingress status"

// IngressConfig configures an IngressWriter.
type IngressConfig struct {
	// API must be permitted to create IngressClasses, Services and EndpointSlices if ProxyPorts is set.
	API
	// ProxyPorts returns the ports on which a node's proxy listens. known is false while the proxy is starting.
	//
	// ProxyPorts is nil if manifests provide the IngressClass and the proxy Service, whose endpoints Kubernetes then
	// manages by selector. In that case the writer only writes the status of Ingresses.
	ProxyPorts func(node string) (ports routes.Ports, known bool)
	// ListensOnTargetPort reports whether a node's proxy listens on a port. It is needed for IngressClasses that have
	// their own Service and IP. If it is nil, those Services are not written.
	ListensOnTargetPort func(node string, port uint16) (listening, known bool)
	HostPorts           *HostPortIndex  // nil disables the check for hostPort conflicts
	Changed             <-chan struct{} // signals that a result of ProxyPorts or HostPorts has changed
	Pods                *IngressPods    // nil if the proxies run in the nodes' network namespaces
	ReportDelay         time.Duration   // how long a problem must last before it is reported; default 2 s
	// ProxyPlan returns the routing plan of the proxy in this process. The writer reuses that plan's compiled Ingresses to
	// save memory. It may be nil.
	ProxyPlan func() *routes.Plan
}

// IngressWriter writes the addresses of the HTTP proxies into the status of every Ingress that minato serves, and
// records Events about problems with these Ingresses. If IngressConfig.ProxyPorts is set, it also manages the Service
// that exposes the proxies. Only the leader runs it.
type IngressWriter struct {
	cfg                 IngressConfig
	plan                *routes.Plan
	problems            *events.Recorder
	hasIngressesSince   time.Time                           // when the first Ingress appeared; zero while there is none
	ingressClassChecked bool                                // ensureClass has succeeded
	assignedStatuses    map[model.IngressName]ingressStatus // includes Ingresses that minato no longer serves
	writtenInputs       statusInputs
	pods                ingressPodsState // only with IngressConfig.Pods
	loggedCertProblem   string           // last logged problem with the default certificate

	services            serviceReconciler
	noAddressSince      map[string]time.Time // when each class with its own Service lost its address
	loggedClassProblems map[classProblem]bool
}

// statusInputs summarizes the data from which the Ingress statuses and Events are computed. While it is unchanged,
// nothing needs to be written.
type statusInputs struct {
	planVersion int
	decisions   string
}

// proxyNode is a node whose Ingress proxy accepts requests.
type proxyNode struct {
	*model.Node
	ports           routes.Ports
	hasPortConflict bool // a pod uses one of the ports as its hostPort
}

// NewIngressWriter returns an IngressWriter. Call Run to start it.
func NewIngressWriter(cfg IngressConfig) *IngressWriter {
	cfg.ReportDelay = cmp.Or(cfg.ReportDelay, defaultReportDelay)
	return &IngressWriter{
		cfg:            cfg,
		plan:           routes.New(model.EmptySnapshot()),
		problems:       cfg.newRecorder(nil),
		noAddressSince: map[string]time.Time{},
		services: serviceReconciler{
			listensOnTargetPort: cfg.ListensOnTargetPort,
			targetPortsByClass:  map[string]routes.Ports{},
			writer: proxyservice.Writer{
				Client:       cfg.Client,
				FieldManager: ingressFieldManager,
				RateLimiter:  flowcontrol.NewTokenBucketRateLimiter(writesPerSecond, writesBurst),
			},
		},
	}
}

// Run reconciles Ingresses until ctx is canceled. It always returns nil.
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

// reconcile updates the proxy Services, the Ingress statuses and the Events to match a snapshot. due and requeueAfter
// are as in WatchSnapshots. A requeueAfter of 0 does not cancel a timer that is already running.
func (w *IngressWriter) reconcile(
	ctx context.Context, s *model.Snapshot, due bool,
) (requeueAfter time.Duration, err error) {
	w.problems.SetPaused(true) // slow status writes must not make a brief problem look persistent
	defer w.problems.SetPaused(false)

	w.updatePlan(s)
	w.logClassProblems(s)
	if w.cfg.Pods != nil {
		return w.reconcileForPods(ctx, s, due)
	}

	nodes := listeningNodes(s, s.Service(ProxyService), w.cfg.ProxyPorts)
	nodes = w.excludeConflictingNodes(nodes)

	var errs []error
	if w.cfg.ProxyPorts != nil {
		if err := w.ensureClass(ctx); err != nil {
			return 0, err
		}
		errs = append(errs, w.services.reconcileSharedService(ctx, s, w.plan, nodes))
	}

	if w.cfg.ListensOnTargetPort != nil {
		errs = append(errs, w.services.reconcileClassServices(ctx, s, w.plan))
	}

	shared, wait := w.decideSharedStatus(s, nodes)
	decisions := map[string]statusDecision{"": shared}
	for _, class := range w.plan.DedicatedClasses() {
		decision, classWait := w.decideClassStatus(s, class)
		decisions[class] = decision
		wait = shorterWait(wait, classWait)
	}

	inputs := statusInputs{planVersion: w.plan.IngressVersion(), decisions: fmt.Sprint(decisions)}
	if inputs == w.writtenInputs && wait == 0 && !due {
		return 0, errors.Join(errs...) // the statuses are still up to date
	}

	// Record the inputs as written only on success, and only if no Service is still waiting for its address.
	w.writtenInputs = statusInputs{}
	err = w.writeStatuses(ctx, s, decisions)
	if err == nil && wait == 0 {
		w.writtenInputs = inputs
	}

	w.recordProblems(s, decisions)
	return wait, errors.Join(append(errs, err)...)
}

// updatePlan updates the routing plan from the Ingresses in a snapshot. It ignores Gateway API routes.
func (w *IngressWriter) updatePlan(s *model.Snapshot) {
	withoutRoutes := *s
	withoutRoutes.GatewayAPI.Routes = model.EmptySnapshot().GatewayAPI.Routes
	w.plan = w.plan.Next(&withoutRoutes)
	if w.cfg.ProxyPlan != nil {
		w.plan = w.plan.ShareIngresses(w.cfg.ProxyPlan())
	}
}

// decideSharedStatus returns the status for the Ingresses that share the main proxy Service. If that Service is still
// waiting for an address, wait is how much longer it may take.
func (w *IngressWriter) decideSharedStatus(
	s *model.Snapshot, nodes []proxyNode,
) (decision statusDecision, wait time.Duration) {
	decision.status.addrs, wait = w.sharedProxyAddrs(s, nodes)
	decision.keepStatus = wait > 0
	switch {
	case !decision.status.isEmpty() || decision.keepStatus:
		// The Ingresses have an address, or may still get one.
	case w.cfg.ProxyPorts == nil:
		decision.noAddressReason = fmt.Sprintf(
			"it has no address, because Service %s has no ready endpoint; install the manifests of "+
				"minato-agent, and see whether its pods are ready", ProxyService)
	case len(nodes) > 0:
		decision.noAddressReason = fmt.Sprintf(
			"it has no address: another program has port 80 or 443 of the node, and Service %s has no address of its own; "+
				"give load balancers a range (minato up --lb-range), or stop that program and start minato again", ProxyService)
	}

	if svc := s.Service(ProxyService); svc != nil {
		if text, stranded := w.cfg.explainOutsideNetwork(s.LoadBalancing, svc.LoadBalancerAddrs); stranded {
			decision.noAddressReason = "its address " + text
		}
	}
	return decision, wait
}

// writeStatuses updates the status of each Ingress. The key in decisions is the IngressClass if it has its own Service,
// and "" for all other classes. The statuses are remembered, to be cleared when minato stops serving an Ingress.
func (w *IngressWriter) writeStatuses(
	ctx context.Context, s *model.Snapshot, decisions map[string]statusDecision,
) error {
	var errs []error
	assigned := map[model.IngressName]ingressStatus{}
	for ing := range s.Ingresses() {
		want := statusFromPublishFlag(ing)
		current := statusOf(ing)
		previous, wasAssigned := w.assignedStatuses[ing.Name]

		switch {
		case !ing.Served && !wasAssigned:
			continue
		case !ing.Served: // moved to another class: clear the status, unless the new controller has replaced it
			assigned[ing.Name] = previous
			if !current.equal(previous) {
				continue
			}
		case !want.isEmpty(): // --publish-status-address takes precedence
			want = w.withLostHosts(want, ing)
			assigned[ing.Name] = want
		case decisions[ing.DedicatedClass].keepStatus:
			assigned[ing.Name] = current
			continue
		default:
			want = w.withLostHosts(decisions[ing.DedicatedClass].status, ing)
			assigned[ing.Name] = want
		}

		if !current.equal(want) {
			errs = append(errs, w.writeStatus(ctx, ing, want))
		}
	}

	w.assignedStatuses = assigned
	return errors.Join(errs...)
}

// ensureClass creates minato's IngressClass if the cluster has no IngressClass at all. The class is the default one, so
// that Ingresses without a class are served. After the first success, ensureClass does nothing.
func (w *IngressWriter) ensureClass(ctx context.Context) error {
	if w.ingressClassChecked {
		return nil
	}

	classes := w.cfg.Client.NetworkingV1().IngressClasses()
	existing, err := classes.List(ctx, metav1.ListOptions{Limit: 1})
	if err == nil && len(existing.Items) == 0 {
		_, err = classes.Create(ctx, &networkingv1.IngressClass{
			ObjectMeta: metav1.ObjectMeta{
				Name:        model.DefaultIngressClass,
				Annotations: map[string]string{networkingv1.AnnotationIsDefaultIngressClass: "true"},
			},
			Spec: networkingv1.IngressClassSpec{Controller: model.IngressController},
		}, metav1.CreateOptions{})
	}
	if err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("create the IngressClass: %w", err)
	}

	w.ingressClassChecked = true
	return nil
}

// sharedProxyAddrs returns the load balancer addresses of the proxy Service. If there are none, it falls back to the
// addresses of the nodes whose proxies use the default ports.
//
// The fallback is delayed by ReportDelay, so that the status does not flip from node addresses to the load balancer's
// address. wait is the rest of that delay.
func (w *IngressWriter) sharedProxyAddrs(
	s *model.Snapshot, nodes []proxyNode,
) (addrs []netip.Addr, wait time.Duration) {
	if w.plan.Empty() {
		w.hasIngressesSince = time.Time{}
		return nil, 0
	}
	if w.hasIngressesSince.IsZero() {
		w.hasIngressesSince = time.Now()
	}

	if svc := s.Service(ProxyService); svc != nil && len(nodes) > 0 {
		addrs = w.withoutFormerNetworkAddrs(s, svc.LoadBalancerAddrs, svc)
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

	// The only field for problems belongs to an entry, so without an address one is needed for that alone.
	if len(status.lostHosts) > 0 && len(entries) == 0 {
		entries = append(entries, networkingv1.IngressLoadBalancerIngress{})
	}
	for _, host := range status.lostHosts {
		entries[0].Ports = append(entries[0].Ports, networkingv1.IngressPortStatus{
			Port:     int32(routes.DefaultPorts.HTTP),
			Protocol: corev1.ProtocolTCP,
			Error:    new(host + model.LostHostSuffix),
		})
	}

	list, _ := json.Marshal(entries) // API objects always marshal
	patch := fmt.Appendf(nil, `{"status":{"loadBalancer":{"ingress":%s}}}`, list)
	_, err := w.cfg.Client.NetworkingV1().Ingresses(i.Name.Namespace).Patch(ctx, i.Name.Name, types.MergePatchType, patch,
		metav1.PatchOptions{FieldManager: ingressFieldManager}, "status")
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("write the status of Ingress %s: %w", i.Name, err)
	}
	return nil
}

// recordProblems records an Event for each Ingress problem that lasts for ReportDelay. If a proxy Service has no
// address, every Ingress behind that Service gets an Event.
func (w *IngressWriter) recordProblems(s *model.Snapshot, decisions map[string]statusDecision) {
	problems := events.ProblemsByObject{}
	for i := range s.Ingresses() {
		o := model.ConfigObject{APIVersion: "networking.k8s.io/v1", Kind: "Ingress", Name: i.Name, UID: i.UID}
		if findings := w.plan.Findings(i.Name); len(findings) > 0 {
			problems[o] = events.FromFindings(findings)
		}
		reason := decisions[i.DedicatedClass].noAddressReason
		if reason != "" && i.Served && statusFromPublishFlag(i).isEmpty() {
			problems.Add(o, events.ReasonNotAsWritten, reason)
		}
	}

	w.problems.Replace("Ingresses", w.cfg.ReportDelay, problems)
}
