package statuswriter

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/statuswriter/events"
	"minato/internal/text/plural"
)

// reasonOtherLoadBalancer is the Event reason for a Service that minato leaves to another load balancer.
const reasonOtherLoadBalancer = "StandingAside"

// reportOtherLoadBalancer records an Event on each LoadBalancer Service, and a note on the status board, to say that
// another load balancer assigns the addresses.
func (w *AddressWriter) reportOtherLoadBalancer(s *model.Snapshot) {
	l := s.LoadBalancing
	if l == nil {
		return
	}
	// If the configuration has changed, forget the last snapshot, so that the diff below lists every Service.
	if w.otherLoadBalancerSnapshot != nil && w.otherLoadBalancerSnapshot.LoadBalancing != l {
		w.otherLoadBalancerSnapshot = nil
	}

	for _, c := range model.Diff(w.otherLoadBalancerSnapshot, s).Services {
		if l.Serves(c.New) {
			w.problems.Set(AddressComponent, events.ServiceObject(c.Name), 0, events.Warning{
				Reason: reasonOtherLoadBalancer,
				Text: l.OtherLoadBalancer +
					" runs in this cluster; while it does, minato neither gives this Service an address nor announces one",
			})
		} else {
			w.problems.Forget(events.ServiceObject(c.Name))
		}
	}

	w.otherLoadBalancerSnapshot = s
	w.cfg.Board.SetNote("", AddressComponent, "standing aside: "+l.OtherLoadBalancer+" serves load balancers")
	w.cfg.Board.Report("", AddressComponent, s.Revision, nil)
}

// configDebounceDelay is how long the pool configuration must stay unchanged before Events are recorded about it. The
// objects of one manifest arrive one by one, so at first they refer to objects that are still missing.
const configDebounceDelay = time.Second

type observedConfig struct {
	*model.LoadBalancing
	firstSeenAt time.Time
}

// recordConfigEvents records Events about the objects of the load balancer configuration, once per change. If the
// configuration changed too recently, it records nothing and returns the time to wait.
func (w *AddressWriter) recordConfigEvents(
	l *model.LoadBalancing, notes []model.ConfigNote,
) (requeueAfter time.Duration) {
	if l != w.latestConfig.LoadBalancing {
		w.latestConfig = observedConfig{LoadBalancing: l, firstSeenAt: time.Now()}
	}
	if wait := configDebounceDelay - time.Since(w.latestConfig.firstSeenAt); wait > 0 {
		return wait
	}

	// The built-in default configuration has no API object, so its Kind is empty.
	exists := func(o model.ConfigObject) bool { return o.Kind == "" || slices.Contains(l.Objects, o) }
	problems := events.ProblemsByObject{}
	for _, n := range notes {
		if n.Reason == model.InvalidConfig {
			n.Text += invalidConfigEffect(l)
		}
		if exists(n.Object) {
			problems.Add(n.Object, n.Reason, n.Text)
		}
	}

	// Record the problems. Objects whose problems are all gone get a Normal Event that says so.
	const reason, text = "ConfigLoaded", "The configuration is in force"
	resolved := w.problems.Replace("configuration", 0, problems)
	for _, o := range resolved {
		if !exists(o) {
			continue
		}
		w.cfg.logConfig(o, reason, text)
		if o.Kind != "" {
			w.cfg.Events.Event(events.ObjectReference(o), corev1.EventTypeNormal, reason, text)
		}
	}
	return 0
}

func (a API) logConfig(o model.ConfigObject, reason, text string) {
	a.Log.Info("load balancer address pools", "object", o, "reason", reason, "message", text)
}

// invalidConfigEffect returns a sentence to append to the message about an invalid object. It tells the user which
// configuration applies in the meantime.
func invalidConfigEffect(l *model.LoadBalancing) string {
	if l.Problem == "" { // no pool problem, so the invalid object is a BGP setting
		return ". Its last valid version, if it has one, stays in force"
	}
	if len(l.Pools) == 0 {
		return ". Until it is corrected, Services keep their addresses and get no new ones"
	}
	return ". The earlier configuration stays in force"
}

// collectErrors combines the configuration error and the errors of failed writes. It returns nil if there are none.
func (w *AddressWriter) collectErrors(s *model.Snapshot, p *ipam.Plan) error {
	var messages []string
	if l := s.LoadBalancing; l.Problem != "" {
		messages = append(messages, fmt.Sprintf("%s: %s%s", l.ConfigLocation, l.Problem, invalidConfigEffect(l)))
	}
	for _, d := range p.Decisions {
		if b, failed := w.backoff[d.Service]; failed && d.Problem.Text == "" {
			messages = append(messages, b.err.Error())
		}
	}

	if len(messages) == 0 {
		return nil
	}
	return errors.New(joinFirstFew(messages))
}

// describeUnmetRequests lists the Services that did not get an address, or not the requested one, with the reasons.
func describeUnmetRequests(p *ipam.Plan) string {
	var messages []string
	for _, d := range p.Decisions {
		if d.Problem.Text != "" {
			messages = append(messages, fmt.Sprintf("%s: %s", d.Service, d.Problem))
		}
	}
	return joinFirstFew(messages)
}

func joinFirstFew(texts []string) string {
	return strings.Join(plural.Truncate(texts, 3), "; ")
}
