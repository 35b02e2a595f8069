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

// servedElsewhere is the reason of Events about Services that minato leaves to another load balancer.
const servedElsewhere = "StandingAside"

// yield records on every Service that another load balancer gives it addresses.
func (w *AddressWriter) yield(s *model.Snapshot) {
	l := s.LoadBalancing
	if l == nil {
		return
	}
	if w.yielded != nil && w.yielded.LoadBalancing != l {
		w.yielded = nil
	}

	for _, c := range model.Diff(w.yielded, s).Services {
		if l.Serves(c.New) {
			w.problems.Set(AddressComponent, events.ServiceObject(c.Name), 0, events.Warning{
				Reason: servedElsewhere,
				Text: l.OtherLoadBalancer +
					" runs in this cluster; while it does, minato neither gives this Service an address nor announces one",
			})
		} else {
			w.problems.Forget(events.ServiceObject(c.Name))
		}
	}

	w.yielded = s
	w.cfg.Board.SetNote("", AddressComponent, "standing aside: "+l.OtherLoadBalancer+" serves load balancers")
	w.cfg.Board.Report("", AddressComponent, s.Revision, nil)
}

// configRest is how long a configuration must stay unchanged to get Events. The objects of one file arrive one by one,
// and each misses the next ones at first.
const configRest = time.Second

// seenConfig is a configuration with the time at which it was first seen.
type seenConfig struct {
	*model.LoadBalancing
	since time.Time
}

// tellConfig records Events about each object of the configuration, once, until they change. If it is too early for
// that, it returns the time to wait.
func (w *AddressWriter) tellConfig(l *model.LoadBalancing, notes []model.ConfigNote) (again time.Duration) {
	if l != w.newest.LoadBalancing {
		w.newest = seenConfig{l, time.Now()}
	}
	if wait := configRest - time.Since(w.newest.since); wait > 0 {
		return wait
	}

	exists := func(o model.ConfigObject) bool { return o.Kind == "" || slices.Contains(l.Objects, o) } // "": the defaults
	all := events.ProblemsByObject{}
	for _, n := range notes {
		if n.Reason == model.InvalidConfig {
			n.Text += consequence(l)
		}
		if exists(n.Object) {
			all.Add(n.Object, n.Reason, n.Text)
		}
	}

	for _, o := range w.problems.Replace("configuration", 0, all) {
		const reason, text = "ConfigLoaded", "The configuration is in force"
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

// consequence says what is in force while an object of the configuration is invalid.
func consequence(l *model.LoadBalancing) string {
	if l.Problem == "" { // the object is about BGP, on which no address depends
		return ". Its last valid version, if it has one, stays in force"
	}
	if len(l.Pools) == 0 {
		return ". Until it is corrected, Services keep their addresses and get no new ones"
	}
	return ". The earlier configuration stays in force"
}

// failure returns the error in the configuration, and those of failed writes.
func (w *AddressWriter) failure(s *model.Snapshot, p *ipam.Plan) error {
	var all []string
	if l := s.LoadBalancing; l.Problem != "" {
		all = append(all, fmt.Sprintf("%s: %s%s", l.Origin, l.Problem, consequence(l)))
	}
	for _, d := range p.Decisions {
		if b, failed := w.backoff[d.Service]; failed && d.Problem.Text == "" {
			all = append(all, b.err.Error())
		}
	}
	if len(all) == 0 {
		return nil
	}
	return errors.New(summary(all))
}

// unmet lists the Services that get no address, or not the one they ask for, each with the reason.
func unmet(p *ipam.Plan) string {
	var all []string
	for _, d := range p.Decisions {
		if d.Problem.Text != "" {
			all = append(all, fmt.Sprintf("%s: %s", d.Service, d.Problem))
		}
	}
	return summary(all)
}

// summary joins the first few of many texts.
func summary(all []string) string { return strings.Join(plural.Truncate(all, 3), "; ") }
