package explain

import (
	"fmt"
	"slices"

	"minato/internal/model"
)

func (r *Result) end(v Verdict, reason string, args ...any) {
	r.Verdict, r.Reason = v, fmt.Sprintf(reason, args...)
}

func (r *Result) notef(format string, v ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, v...))
}

// uncheckedf records something that the verdict depends on, and that explain cannot see.
func (r *Result) uncheckedf(format string, v ...any) {
	r.NotChecked.Add(model.Unchecked.Findingf(format, v...))
}

func (r *Result) advise(format string, v ...any) {
	r.Advice = append(r.Advice, fmt.Sprintf(format, v...))
}

// adviseOutside lists the addresses at which a Service can be reached from outside the cluster.
func (r *Result) adviseOutside(s *model.Service) {
	for _, f := range s.Frontends {
		switch f.Kind {
		case model.NodePort:
			r.advise("from outside it answers at port %d/%s of every node", f.Addr.Port(), f.Protocol)
		case model.LoadBalancer, model.ExternalIP:
			r.advise("from outside it answers at %s/%s", f.Addr, f.Protocol)
		}
	}
	if len(r.Advice) == 0 {
		r.advise("to let others in, make it `type: NodePort` or `type: LoadBalancer`")
	}
}

func (r *Result) even() {
	for i := range r.Backends {
		r.Backends[i].Probability = 1 / float64(len(r.Backends))
	}
}

// unanswered changes the verdict to that of the first backend if no backend answers.
func (r *Result) unanswered() {
	answers := func(c Choice) bool { return c.Verdict == Delivered }
	if len(r.Backends) == 0 || slices.ContainsFunc(r.Backends, answers) {
		return
	}
	first := r.Backends[0]
	r.end(first.Verdict, "%s, the endpoint of Service %s, does not answer: %s", first.Addr, r.Service, first.Beyond)
	if len(r.Backends) > 1 {
		r.end(first.Verdict, "none of the %d endpoints of Service %s answers; %s: %s", len(r.Backends), r.Service,
			first.Addr, first.Beyond)
	}
	if first.Addr.Addr() != r.From.Addr || r.From.Kind != fromPod { // a pod that gets itself has its own advice
		r.advise("use addresses of pods or machines in EndpointSlice %s", first.Slice)
	}
}
