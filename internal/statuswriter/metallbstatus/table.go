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

// table has the objects of one kind.
type table struct {
	kind
	cfg   Config
	limit *rate.Limiter

	have    map[model.ServiceName][]written // nil until the objects were listed
	objects int                             // in have
	stale   []string                        // names of objects that are not in have, to be deleted
	queue   []model.ServiceName             // whose objects may differ from the plan
	queued  map[model.ServiceName]bool
	full    bool // an object was left out because of MaxObjects

	listAt, resumeAt time.Time
	pause            time.Duration                // after the last failure
	logged           map[metav1.StatusReason]bool // each kind of failure is logged once
}

// written is an object in the API.
type written struct {
	node    string
	details digest
}

func newTable(k kind, cfg Config, limit *rate.Limiter) *table {
	return &table{kind: k, cfg: cfg, limit: limit, logged: map[metav1.StatusReason]bool{}}
}

func (t *table) forget() {
	t.have = nil
	t.objects = 0
	t.stale = nil
	t.queue = nil
	t.queued = nil
	t.listAt = time.Time{}
	t.setFull(false)
}

// list reads the objects if that is due, and then queues all Services.
func (t *table) list(ctx context.Context, s *model.Snapshot) {
	if now := time.Now(); now.Before(t.listAt) || now.Before(t.resumeAt) {
		return
	}

	t.forget()
	t.have = map[model.ServiceName][]written{}
	err := t.each(ctx, func(o object) {
		service := model.ServiceName{Namespace: o.Status.ServiceNamespace, Name: o.Status.ServiceName}
		if o.Metadata.Name != t.objectName(service, o.Status.Node) {
			t.stale = append(t.stale, o.Metadata.Name)
			return
		}
		t.have[service] = append(t.have[service], written{o.Status.Node, digestOf(o.Status.details())})
		t.objects++
		t.enqueue(service)
	})
	if err != nil {
		t.forget()
		t.failed(ctx, s, err)
		return
	}

	t.listAt = time.Now().Add(t.cfg.RelistInterval)
	for svc := range s.Services() {
		if len(svc.LoadBalancerAddrs) > 0 {
			t.enqueue(svc.Name)
		}
	}
}

func (t *table) enqueue(service model.ServiceName) {
	if t.queued == nil {
		t.queued = map[model.ServiceName]bool{}
	}
	if !t.queued[service] {
		t.queued[service], t.queue = true, append(t.queue, service)
	}
}

// queueUsers queues the Services of announcements, which may be nil.
func (t *table) queueUsers(all ...*announce.Announcement) {
	for _, a := range all {
		if t.have != nil && a != nil && t.uses(a) {
			for _, service := range a.Services {
				t.enqueue(service)
			}
		}
	}
}

// queueChangedOn queues the Services whose routes at one node differ from their objects. It does not look at the other
// nodes, so that a change of a node does not cost Services times nodes.
func (t *table) queueChangedOn(node string, s *model.Snapshot, plan *announce.Plan) {
	for svc := range s.Services() {
		i := t.index(svc.Name, node)
		switch peers := peersAt(s, node, t.addresses(svc, plan)); {
		case i < 0 && len(peers) > 0 && t.objects >= t.cfg.MaxObjects:
			t.setFull(true)
		case i < 0 && len(peers) > 0, i >= 0 && t.have[svc.Name][i].details != digestOf(peers):
			t.enqueue(svc.Name)
		}
	}
}

func (t *table) index(service model.ServiceName, node string) int {
	return slices.IndexFunc(t.have[service], func(w written) bool { return w.node == node })
}

// errLater says that the rate allows no more writes now.
var errLater = errors.New("too many writes")

// breather is the time between two rounds while objects wait for the rate.
const breather = 200 * time.Millisecond

// write works on the queue as far as the rate allows, and returns the time after which it has more to do.
func (t *table) write(ctx context.Context, s *model.Snapshot, plan *announce.Plan) (again time.Duration) {
	for t.have != nil && !time.Now().Before(t.resumeAt) {
		var err error
		switch {
		case len(t.stale) > 0: // first, because the name of one may be needed again
			if err = t.spend(ctx, func() error { return t.delete(ctx, t.stale[0]) }); err != errLater {
				t.stale = t.stale[1:] // after a failure, the next list finds it again
			}
		case len(t.queue) > 0:
			service := t.queue[0]
			if err = t.reconcile(ctx, s, plan, service); err != errLater {
				t.queue = t.queue[1:]
				delete(t.queued, service)
			}
			if err != nil && !apierrors.IsInvalid(err) {
				t.enqueue(service)
			}
		default:
			// frees their memory
			t.stale = nil
			t.queue = nil
			t.queued = nil
			return max(time.Until(t.listAt), time.Millisecond)
		}

		if err == errLater {
			return breather
		} else if err != nil {
			t.failed(ctx, s, err)
		}
	}
	return max(time.Until(t.resumeAt), time.Millisecond)
}

// spend makes a write if the rate allows it. It also stops a round that MetalLB's start has overtaken.
func (t *table) spend(ctx context.Context, write func() error) error {
	if l := t.cfg.Source.Current().LoadBalancing; ctx.Err() != nil || l == nil ||
		l.OtherLoadBalancer != "" || !t.limit.Allow() {
		return errLater
	}
	err := write()
	if err == nil {
		t.pause = 0
	}
	return err
}

// reconcile makes the objects of one Service follow the plan.
func (t *table) reconcile(ctx context.Context, s *model.Snapshot, plan *announce.Plan,
	service model.ServiceName) error {
	wanted := maps.Collect(t.nodes(s, t.addresses(s.Service(service), plan)))
	for _, w := range slices.Clone(t.have[service]) {
		if _, keep := wanted[w.node]; keep {
			continue
		}
		if err := t.spend(ctx, func() error { return t.delete(ctx, t.objectName(service, w.node)) }); err != nil {
			return err
		}
		t.remove(service, w.node)
	}

	for node, details := range wanted {
		switch i := t.index(service, node); {
		case i < 0 && t.objects >= t.cfg.MaxObjects:
			t.setFull(true)
		case i < 0 || t.have[service][i].details != digestOf(details):
			if err := t.spend(ctx, func() error { return t.put(ctx, service, node, details) }); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *table) put(ctx context.Context, service model.ServiceName, node string, details []string) error {
	o := t.object(service, node, details)
	if t.index(service, node) < 0 {
		if err := t.create(ctx, o); err != nil {
			return err
		}
		t.have[service] = append(t.have[service], written{node: node})
		t.objects++
	}

	err := t.setStatus(ctx, o)
	switch w := &t.have[service][t.index(service, node)]; {
	case apierrors.IsNotFound(err): // somebody has deleted it
		t.remove(service, node)
	case err != nil:
		w.details = 0
	default:
		w.details = digestOf(details)
	}
	return err
}

func (t *table) remove(service model.ServiceName, node string) {
	i := t.index(service, node)
	t.have[service] = slices.Delete(t.have[service], i, i+1)
	if len(t.have[service]) == 0 {
		delete(t.have, service)
	}
	t.objects--
}

// failed pauses the work, since the cause most likely concerns all objects. Only an invalid object is skipped instead.
func (t *table) failed(ctx context.Context, s *model.Snapshot, err error) {
	if !apierrors.IsInvalid(err) {
		t.pause = min(max(2*t.pause, t.cfg.RetryDelay), 60*t.cfg.RetryDelay)
		t.resumeAt = time.Now().Add(t.pause)
	}

	reason := apierrors.ReasonForError(err)
	if ctx.Err() != nil || t.logged[reason] || !slices.ContainsFunc(s.LoadBalancing.Pools, t.inUse) {
		return
	}

	t.logged[reason] = true
	switch text := t.name + " objects are not written"; {
	case apierrors.IsNotFound(err):
		t.cfg.Log.Info(text+", because their CRD or their namespace is missing; addresses work without them",
			"namespace", t.cfg.Namespace, "error", err)
	default:
		t.cfg.Log.Warn(text+"; addresses work without them", "namespace", t.cfg.Namespace, "error", err)
	}
}

func (t *table) setFull(full bool) {
	if full == t.full {
		return
	}
	var found []status.Observation
	t.full = full
	if full {
		found = append(found, status.Observation{
			Part: t.name,
			Text: fmt.Sprintf("minato writes at most %d of these objects, "+
				"so some Services and nodes have none; `minato show announcements` lists all", t.cfg.MaxObjects),
		})
	}
	t.cfg.Board.SetFindings(t.name, found...)
}
