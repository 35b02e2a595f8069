package trace

import (
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
)

// Tracer traces many connections from pods in one World, and returns only verdicts and diagnoses. It queries no node,
// resolves no name outside the cluster, and checks only a sample of each Service's backends.
type Tracer struct {
	*cause.Cluster
	evaluator *policy.Evaluator
}

// NewTracer returns a Tracer for w, whose Pods must be set.
func NewTracer(w explain.World) Tracer {
	w.ResolveUpstream = nil
	w.RecentPolicyDenials = nil
	c := cause.New(w)
	c.BulkMode = true
	return Tracer{Cluster: c, evaluator: policy.NewEvaluator(c)}
}

// Trace explains a connection from a pod to a destination given by name or by address.
func (tr Tracer) Trace(from model.Pod, to explain.Destination) (explain.Result, error) {
	r := explain.Result{From: explain.PodOrigin(from), Protocol: to.Protocol.String()}
	t := &trace{
		Cluster:    tr.Cluster,
		evaluator:  tr.evaluator,
		to:         to,
		result:     &r,
		hopResults: map[nodeHop]hopResult{},
		from:       client{Origin: r.From, cluster: tr.Cluster, skipKernelState: true},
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
	if t.targetPortService == nil { // a wrong targetPort is reported for the Service, not for each caller
		t.checkBackendPorts()
	}

	r.Finalize()
	return r, nil
}

// maxSampledBackends is the number of backends per Service that a Tracer checks.
const maxSampledBackends = 3

// sampleBackends returns the first, the middle and the last backend as a sample of the whole list.
func sampleBackends(backends []*model.Backend) []*model.Backend {
	if len(backends) <= maxSampledBackends {
		return backends
	}
	return []*model.Backend{backends[0], backends[len(backends)/2], backends[len(backends)-1]}
}
