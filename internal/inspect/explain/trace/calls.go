package trace

import (
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
)

// Tracer follows many connections of pods in one World. It gives only their verdicts and diagnoses: it asks no node,
// looks up no name outside the cluster, and lets a few backends of a Service stand for all.
type Tracer struct {
	*cause.Cluster
	evaluator *policy.Evaluator
}

// NewTracer needs a World with Pods.
func NewTracer(w explain.World) Tracer {
	w.ResolveUpstream, w.Denials = nil, nil
	c := cause.New(w)
	c.Brief = true
	return Tracer{c, policy.NewEvaluator(c)}
}

// Trace explains a connection from a pod, to a destination with a name or an address.
func (tr Tracer) Trace(from model.Pod, to explain.Destination) (explain.Result, error) {
	r := explain.Result{From: explain.PodOrigin(from), Protocol: to.Protocol.String()}
	t := &trace{
		Cluster:    tr.Cluster,
		evaluator:  tr.evaluator,
		to:         to,
		result:     &r,
		hopResults: map[nodeHop]hopResult{},
		from:       client{Origin: r.From, cluster: tr.Cluster, indirect: true},
	}

	var err error
	if to.Name != "" {
		err = t.followName()
	} else {
		err = t.followAddress(to.Addr)
	}

	if err != nil {
		return r, err
	}

	t.applyPolicies()
	if t.targetPortService == nil { // otherwise the Service has chosen the port, and has that finding
		t.checkBackendPorts()
	}

	r.Finalize()
	return r, nil
}

const sampleSize = 3

// sampleBackends returns the first, the middle and the last backend, which are likely to differ if any do.
func sampleBackends(backends []*model.Backend) []*model.Backend {
	if len(backends) <= sampleSize {
		return backends
	}
	return []*model.Backend{backends[0], backends[len(backends)/2], backends[len(backends)-1]}
}
