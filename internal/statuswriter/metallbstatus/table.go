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

// kindWriter tracks and writes the objects of one kind.
type kindWriter struct {
	statusKind
	cfg     Config
	limiter *rate.Limiter

	objectsByService map[model.ServiceName][]knownObject // nil until the objects were listed
	objectCount      int                                 // number of objects in objectsByService
	staleNames       []string                            // objects to delete that are not in objectsByService
	queue            []model.ServiceName                 // Services whose objects may differ from the plan
	queued           map[model.ServiceName]bool
	full             bool // an object was left out because of MaxObjects

	listAt, resumeAt time.Time
	retryDelay       time.Duration                // the current backoff after failures
	loggedReasons    map[metav1.StatusReason]bool // each kind of failure is logged once
}

// knownObject is what a kindWriter remembers about an object that exists in the API.
type knownObject struct {
	node    string
	details digest
}

func newKindWriter(k statusKind, cfg Config, limit *rate.Limiter) *kindWriter {
	return &kindWriter{statusKind: k, cfg: cfg, limiter: limit, loggedReasons: map[metav1.StatusReason]bool{}}
}

// reset drops everything known about the objects, so that they are listed again.
func (t *kindWriter) reset() {
	t.objectsByService = nil
	t.objectCount = 0
	t.staleNames = nil
	t.queue = nil
	t.queued = nil
	t.listAt = time.Time{}
	t.setFull(false)
}

// relistIfDue lists the objects again once the relist interval has passed, and queues all Services that have objects or
// addresses.
func (t *kindWriter) relistIfDue(ctx context.Context, s *model.Snapshot) {
	if now := time.Now(); now.Before(t.listAt) || now.Before(t.resumeAt) {
		return
	}

	t.reset()
	t.objectsByService = map[model.ServiceName][]knownObject{}
	err := t.forEachObject(ctx, func(o statusObject) {
		service := model.ServiceName{Namespace: o.Status.ServiceNamespace, Name: o.Status.ServiceName}
		if o.Metadata.Name != t.objectName(service, o.Status.Node) {
			t.staleNames = append(t.staleNames, o.Metadata.Name)
			return
		}
		known := knownObject{node: o.Status.Node, details: digestOf(o.Status.peersOrInterfaces())}
		t.objectsByService[service] = append(t.objectsByService[service], known)
		t.objectCount++
		t.enqueue(service)
	})
	if err != nil {
		t.reset()
		t.handleFailure(ctx, s, err)
		return
	}

	t.listAt = time.Now().Add(t.cfg.RelistInterval)
	for svc := range s.Services() {
		if len(svc.LoadBalancerAddrs) > 0 {
			t.enqueue(svc.Name)
		}
	}
}

func (t *kindWriter) enqueue(service model.ServiceName) {
	if t.queued == nil {
		t.queued = map[model.ServiceName]bool{}
	}
	if !t.queued[service] {
		t.queued[service] = true
		t.queue = append(t.queue, service)
	}
}

// enqueueServicesOf queues the Services that use the announcements. It skips nil announcements.
func (t *kindWriter) enqueueServicesOf(announcements ...*announce.Announcement) {
	for _, a := range announcements {
		if t.objectsByService != nil && a != nil && t.appliesToAddress(a) {
			for _, service := range a.Services {
				t.enqueue(service)
			}
		}
	}
}

// enqueueChangedOnNode queues the Services whose routes on one node differ from their objects. It ignores the other
// nodes, so that a node change does not cost O(Services × nodes).
func (t *kindWriter) enqueueChangedOnNode(node string, s *model.Snapshot, plan *announce.Plan) {
	for svc := range s.Services() {
		i := t.indexOfNode(svc.Name, node)
		peers := peersOfNode(s, node, t.announcementsOf(svc, plan))
		missing := i < 0 && len(peers) > 0
		switch {
		case missing && t.objectCount >= t.cfg.MaxObjects:
			t.setFull(true)
		case missing, i >= 0 && t.objectsByService[svc.Name][i].details != digestOf(peers):
			t.enqueue(svc.Name)
		}
	}
}

func (t *kindWriter) indexOfNode(service model.ServiceName, node string) int {
	return slices.IndexFunc(t.objectsByService[service], func(w knownObject) bool { return w.node == node })
}

// errWriteDeferred means that a write cannot be sent now, usually because of the rate limit.
var errWriteDeferred = errors.New("too many writes")

// rateLimitDelay is how long to wait before continuing when the rate limit has deferred a write.
const rateLimitDelay = 200 * time.Millisecond

// processQueue deletes stale objects and reconciles queued Services as far as the rate limit allows. It returns the
// delay until it should be called again.
func (t *kindWriter) processQueue(ctx context.Context, s *model.Snapshot, plan *announce.Plan) (again time.Duration) {
	for t.objectsByService != nil && !time.Now().Before(t.resumeAt) {
		var err error
		switch {
		case len(t.staleNames) > 0: // delete these first, because their names may be needed again
			err = t.writeIfAllowed(ctx, func() error { return t.delete(ctx, t.staleNames[0]) })
			if err != errWriteDeferred {
				t.staleNames = t.staleNames[1:] // after a failure, the next list finds it again
			}
		case len(t.queue) > 0:
			service := t.queue[0]
			err = t.reconcile(ctx, s, plan, service)
			if err != errWriteDeferred {
				t.queue = t.queue[1:]
				delete(t.queued, service)
			}
			if err != nil && !apierrors.IsInvalid(err) {
				t.enqueue(service)
			}
		default:
			// All work is done; release the memory of the queues.
			t.staleNames = nil
			t.queue = nil
			t.queued = nil
			return max(time.Until(t.listAt), time.Millisecond)
		}

		if err == errWriteDeferred {
			return rateLimitDelay
		}
		if err != nil {
			t.handleFailure(ctx, s, err)
		}
	}
	return max(time.Until(t.resumeAt), time.Millisecond)
}

// writeIfAllowed calls write if the rate limit allows it, and otherwise returns errWriteDeferred. It also defers the
// write if ctx is canceled, load balancing is off, or MetalLB has started in the meantime.
func (t *kindWriter) writeIfAllowed(ctx context.Context, write func() error) error {
	lb := t.cfg.Source.Current().LoadBalancing
	responsible := lb != nil && lb.OtherLoadBalancer == ""
	if ctx.Err() != nil || !responsible || !t.limiter.Allow() {
		return errWriteDeferred
	}

	err := write()
	if err == nil {
		t.retryDelay = 0
	}
	return err
}

// reconcile creates, updates and deletes the objects of one Service to match the plan.
func (t *kindWriter) reconcile(ctx context.Context, s *model.Snapshot, plan *announce.Plan,
	service model.ServiceName) error {
	announcements := t.announcementsOf(s.Service(service), plan)
	wanted := maps.Collect(t.announcingNodes(s, announcements))
	for _, w := range slices.Clone(t.objectsByService[service]) {
		if _, keep := wanted[w.node]; keep {
			continue
		}
		if err := t.writeIfAllowed(ctx, func() error { return t.delete(ctx, t.objectName(service, w.node)) }); err != nil {
			return err
		}
		t.forgetObject(service, w.node)
	}

	for node, details := range wanted {
		i := t.indexOfNode(service, node)
		switch {
		case i < 0 && t.objectCount >= t.cfg.MaxObjects:
			t.setFull(true)
		case i < 0 || t.objectsByService[service][i].details != digestOf(details):
			if err := t.writeIfAllowed(ctx, func() error { return t.createOrUpdate(ctx, service, node, details) }); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *kindWriter) createOrUpdate(
	ctx context.Context, service model.ServiceName, node string, details []string,
) error {
	o := t.newObject(service, node, details)
	if t.indexOfNode(service, node) < 0 {
		if err := t.create(ctx, o); err != nil {
			return err
		}
		t.objectsByService[service] = append(t.objectsByService[service], knownObject{node: node})
		t.objectCount++
	}

	err := t.setStatus(ctx, o)
	w := &t.objectsByService[service][t.indexOfNode(service, node)]
	switch {
	case apierrors.IsNotFound(err): // somebody has deleted it
		t.forgetObject(service, node)
	case err != nil:
		w.details = 0
	default:
		w.details = digestOf(details)
	}
	return err
}

func (t *kindWriter) forgetObject(service model.ServiceName, node string) {
	i := t.indexOfNode(service, node)
	t.objectsByService[service] = slices.Delete(t.objectsByService[service], i, i+1)
	if len(t.objectsByService[service]) == 0 {
		delete(t.objectsByService, service)
	}
	t.objectCount--
}

// handleFailure backs off, because the cause of an error most likely affects all objects. An invalid object is only
// skipped. Each reason is logged once, and only if a pool uses this kind.
func (t *kindWriter) handleFailure(ctx context.Context, s *model.Snapshot, err error) {
	if !apierrors.IsInvalid(err) {
		t.retryDelay = min(max(2*t.retryDelay, t.cfg.RetryDelay), 60*t.cfg.RetryDelay)
		t.resumeAt = time.Now().Add(t.retryDelay)
	}

	reason := apierrors.ReasonForError(err)
	if ctx.Err() != nil || t.loggedReasons[reason] || !slices.ContainsFunc(s.LoadBalancing.Pools, t.appliesToPool) {
		return
	}

	t.loggedReasons[reason] = true
	text := t.name + " objects are not written"
	if apierrors.IsNotFound(err) {
		t.cfg.Log.Info(text+", because their CRD or their namespace is missing; addresses work without them",
			"namespace", t.cfg.Namespace, "error", err)
		return
	}
	t.cfg.Log.Warn(text+"; addresses work without them", "namespace", t.cfg.Namespace, "error", err)
}

// setFull shows or clears the finding that MaxObjects has been reached.
func (t *kindWriter) setFull(full bool) {
	if full == t.full {
		return
	}
	t.full = full

	var findings []status.Observation
	if full {
		findings = append(findings, status.Observation{
			Part: t.name,
			Text: fmt.Sprintf("minato writes at most %d of these objects, "+
				"so some Services and nodes have none; `minato show announcements` lists all", t.cfg.MaxObjects),
		})
	}
	t.cfg.Board.SetFindings(t.name, findings...)
}
