package metallbstatus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/time/rate"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// kindWriter writes either all ServiceL2Status objects or all ServiceBGPStatus objects.
type kindWriter struct {
	statusKind
	cfg     Config
	limiter *rate.Limiter

	objectsByService map[model.ServiceName][]knownObject // nil until the objects were listed
	objectCount      int                                 // number of objects in objectsByService
	staleNames       []string                            // names of listed objects that minato did not write completely
	queue            []model.ServiceName                 // Services whose objects may differ from the plan
	queued           map[model.ServiceName]bool
	atObjectLimit    bool // an object was left out because of MaxObjects

	nextListAt, backoffUntil time.Time
	retryDelay               time.Duration                // the current backoff after failures
	loggedReasons            map[metav1.StatusReason]bool // each kind of failure is logged once
}

// knownObject is what a kindWriter remembers about an object that exists in the API.
type knownObject struct {
	node         string
	statusDigest digest
}

func newKindWriter(k statusKind, cfg Config, limit *rate.Limiter) *kindWriter {
	return &kindWriter{statusKind: k, cfg: cfg, limiter: limit, loggedReasons: map[metav1.StatusReason]bool{}}
}

// reset drops everything known about the objects, so that they are listed again.
func (kw *kindWriter) reset() {
	kw.objectsByService = nil
	kw.objectCount = 0
	kw.staleNames = nil
	kw.queue = nil
	kw.queued = nil
	kw.nextListAt = time.Time{}
	kw.setAtObjectLimit(false)
}

// relistIfDue lists the objects again once the relist interval has passed, and queues all Services that have objects or
// addresses.
func (kw *kindWriter) relistIfDue(ctx context.Context, s *model.Snapshot) {
	if now := time.Now(); now.Before(kw.nextListAt) || now.Before(kw.backoffUntil) {
		return
	}

	kw.reset()
	kw.objectsByService = map[model.ServiceName][]knownObject{}
	err := kw.forEachObject(ctx, func(o statusObject) {
		service := model.ServiceName{Namespace: o.Status.ServiceNamespace, Name: o.Status.ServiceName}
		// minato derives the name from the Service and node in the status. A different name means that MetalLB wrote the
		// object, or that its status is missing, so delete the object.
		if o.Metadata.Name != kw.objectName(service, o.Status.Node) {
			kw.staleNames = append(kw.staleNames, o.Metadata.Name)
			return
		}
		known := knownObject{node: o.Status.Node, statusDigest: digestOf(o.Status.peersOrInterfaces())}
		kw.objectsByService[service] = append(kw.objectsByService[service], known)
		kw.objectCount++
		kw.enqueue(service)
	})
	if err != nil {
		kw.reset()
		kw.handleFailure(ctx, s, err)
		return
	}

	kw.nextListAt = time.Now().Add(kw.cfg.RelistInterval)
	for svc := range s.Services() {
		if len(svc.LoadBalancerAddrs) > 0 {
			kw.enqueue(svc.Name)
		}
	}
}

func (kw *kindWriter) enqueue(service model.ServiceName) {
	if kw.queued == nil {
		kw.queued = map[model.ServiceName]bool{}
	}
	if !kw.queued[service] {
		kw.queued[service] = true
		kw.queue = append(kw.queue, service)
	}
}

// enqueueServicesOf queues the Services that use the announcements. It skips nil announcements.
func (kw *kindWriter) enqueueServicesOf(announcements ...*announce.Announcement) {
	for _, a := range announcements {
		if kw.objectsByService != nil && a != nil && kw.appliesToAddress(a) {
			for _, service := range a.Services {
				kw.enqueue(service)
			}
		}
	}
}

// enqueueChangedOnNode queues the Services whose BGP peers on one node differ from those in their status object. It
// ignores the other nodes, so that a node change does not cost O(Services × nodes).
func (kw *kindWriter) enqueueChangedOnNode(node string, s *model.Snapshot, plan *announce.Plan) {
	for svc := range s.Services() {
		i := kw.indexOfNode(svc.Name, node)
		peers := peersOfNode(s, node, kw.announcementsOf(svc, plan))
		missing := i < 0 && len(peers) > 0
		switch {
		case missing && kw.objectCount >= kw.cfg.MaxObjects:
			kw.setAtObjectLimit(true)
		case missing, i >= 0 && kw.objectsByService[svc.Name][i].statusDigest != digestOf(peers):
			kw.enqueue(svc.Name)
		}
	}
}

func (kw *kindWriter) indexOfNode(service model.ServiceName, node string) int {
	return slices.IndexFunc(kw.objectsByService[service], func(w knownObject) bool { return w.node == node })
}

// errWriteDeferred means that a write cannot be sent now, usually because of the rate limit.
var errWriteDeferred = errors.New("too many writes")

const rateLimitDelay = 200 * time.Millisecond

// processQueue deletes stale objects and reconciles queued Services as far as the rate limit allows. It returns the
// delay until it should be called again.
func (kw *kindWriter) processQueue(ctx context.Context, s *model.Snapshot, plan *announce.Plan) (again time.Duration) {
	for kw.objectsByService != nil && !time.Now().Before(kw.backoffUntil) {
		var err error
		switch {
		case len(kw.staleNames) > 0: // delete these first, because their names may be needed again
			err = kw.writeIfAllowed(ctx, func() error { return kw.delete(ctx, kw.staleNames[0]) })
			if err != errWriteDeferred {
				kw.staleNames = kw.staleNames[1:] // if the deletion failed, the next relist finds the object again
			}
		case len(kw.queue) > 0:
			service := kw.queue[0]
			err = kw.reconcile(ctx, s, plan, service)
			if err != errWriteDeferred {
				kw.queue = kw.queue[1:]
				delete(kw.queued, service)
			}
			if err != nil && !apierrors.IsInvalid(err) {
				kw.enqueue(service)
			}
		default:
			// All work is done; release the memory of the queues.
			kw.staleNames = nil
			kw.queue = nil
			kw.queued = nil
			return max(time.Until(kw.nextListAt), time.Millisecond)
		}

		if err == errWriteDeferred {
			return rateLimitDelay
		}
		if err != nil {
			kw.handleFailure(ctx, s, err)
		}
	}
	return max(time.Until(kw.backoffUntil), time.Millisecond)
}

// writeIfAllowed calls write if the rate limit allows it, and otherwise returns errWriteDeferred. It also defers the
// write if ctx is canceled, load balancing is off, or MetalLB has started in the meantime.
func (kw *kindWriter) writeIfAllowed(ctx context.Context, write func() error) error {
	lb := kw.cfg.Source.Current().LoadBalancing
	responsible := lb != nil && lb.OtherLoadBalancer == ""
	if ctx.Err() != nil || !responsible || !kw.limiter.Allow() {
		return errWriteDeferred
	}

	err := write()
	if err == nil {
		kw.retryDelay = 0
	}
	return err
}

// reconcile creates, updates and deletes the objects of one Service to match the plan.
func (kw *kindWriter) reconcile(ctx context.Context, s *model.Snapshot, plan *announce.Plan,
	service model.ServiceName) error {
	announcements := kw.announcementsOf(s.Service(service), plan)
	wanted := maps.Collect(kw.announcingNodes(s, announcements))

	// Delete the objects of nodes that no longer announce. The clone is needed because forgetObject edits the list.
	for _, known := range slices.Clone(kw.objectsByService[service]) {
		if _, keep := wanted[known.node]; keep {
			continue
		}
		remove := func() error { return kw.delete(ctx, kw.objectName(service, known.node)) }
		if err := kw.writeIfAllowed(ctx, remove); err != nil {
			return err
		}
		kw.forgetObject(service, known.node)
	}

	for node, details := range wanted {
		i := kw.indexOfNode(service, node)
		switch {
		case i < 0 && kw.objectCount >= kw.cfg.MaxObjects:
			kw.setAtObjectLimit(true)
		case i < 0 || kw.objectsByService[service][i].statusDigest != digestOf(details):
			write := func() error { return kw.createOrUpdate(ctx, service, node, details) }
			if err := kw.writeIfAllowed(ctx, write); err != nil {
				return err
			}
		}
	}
	return nil
}

func (kw *kindWriter) createOrUpdate(
	ctx context.Context, service model.ServiceName, node string, details []string,
) error {
	o := kw.newObject(service, node, details)
	if kw.indexOfNode(service, node) < 0 {
		if err := kw.create(ctx, o); err != nil {
			return err
		}
		kw.objectsByService[service] = append(kw.objectsByService[service], knownObject{node: node})
		kw.objectCount++
	}

	err := kw.setStatus(ctx, o)
	known := &kw.objectsByService[service][kw.indexOfNode(service, node)]
	switch {
	case apierrors.IsNotFound(err): // somebody has deleted it
		kw.forgetObject(service, node)
	case err != nil:
		known.statusDigest = 0 // unknown, so the next reconcile writes the status again
	default:
		known.statusDigest = digestOf(details)
	}
	return err
}

func (kw *kindWriter) forgetObject(service model.ServiceName, node string) {
	i := kw.indexOfNode(service, node)
	kw.objectsByService[service] = slices.Delete(kw.objectsByService[service], i, i+1)
	if len(kw.objectsByService[service]) == 0 {
		delete(kw.objectsByService, service)
	}
	kw.objectCount--
}

// handleFailure pauses all writes, because an error most likely affects every object. The exception is an object
// rejected as invalid. Each API error reason is logged once, and only if a pool uses this kind's protocol.
func (kw *kindWriter) handleFailure(ctx context.Context, s *model.Snapshot, err error) {
	if !apierrors.IsInvalid(err) {
		kw.retryDelay = min(max(2*kw.retryDelay, kw.cfg.RetryDelay), 60*kw.cfg.RetryDelay)
		kw.backoffUntil = time.Now().Add(kw.retryDelay)
	}

	reason := apierrors.ReasonForError(err)
	if ctx.Err() != nil || kw.loggedReasons[reason] || !slices.ContainsFunc(s.LoadBalancing.Pools, kw.appliesToPool) {
		return
	}

	kw.loggedReasons[reason] = true
	text := kw.name + " objects are not written"
	if apierrors.IsNotFound(err) {
		kw.cfg.Log.Info(text+", because their CRD or their namespace is missing; addresses work without them",
			"namespace", kw.cfg.Namespace, "error", err)
		return
	}
	kw.cfg.Log.Warn(text+"; addresses work without them", "namespace", kw.cfg.Namespace, "error", err)
}

// setAtObjectLimit shows or clears the warning that MaxObjects has been reached.
func (kw *kindWriter) setAtObjectLimit(full bool) {
	if full == kw.atObjectLimit {
		return
	}
	kw.atObjectLimit = full

	var findings []status.Observation
	if full {
		findings = append(findings, status.Observation{
			Subsystem: kw.name,
			Text: fmt.Sprintf("minato writes at most %d of these objects, "+
				"so some Services and nodes have none; `minato show announcements` lists all", kw.cfg.MaxObjects),
		})
	}
	kw.cfg.Board.SetFindings(kw.name, findings...)
}
