package remote

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// files is the cluster that some manifests would make. Its answers name files and lines.
type files struct {
	cluster *Cluster
	set     *manifest.Set
	reasons map[lookedFor]model.Finding // of Elsewhere, which goes through all objects for each
}

type lookedFor struct {
	kinds model.UnreadKinds
	cause model.ObjectRef
}

// filesOf plans a cluster. namespace is that of the questions that name none.
func filesOf(ctx context.Context, set *manifest.Set, namespace string) (*files, error) {
	c, err := planFiles(ctx, set)
	if err != nil {
		return nil, err
	}

	c.Namespace = namespace
	c.setVendors(set.ThirdParty)
	set.Routes.AddTraefik(c.World.ThirdParty.Routes)
	c.World.UnreadReason = func(o model.ObjectRef) string {
		if o.Kind != "Namespace" {
			return ""
		}
		return set.Unrendered.UnseenReason(o)
	}

	for l, secrets := range set.MissingSecrets() {
		c.World.Assumptions[facts.ListenerAssumptionKey(l)] = facts.Assumption{Unchecked: secrets}
	}
	return &files{c, set, map[lookedFor]model.Finding{}}, nil
}

func (f *files) explain(q explain.Query) (explain.Result, error) {
	q.To, q.From = f.set.Placeholders.Substitute(q.To), f.set.Placeholders.Substitute(q.From)
	r, err := f.cluster.Explain(q)
	if err != nil {
		return r, err
	}

	backends := r.Backends
	service := r.Service
	if r.HTTP != nil {
		backends = r.HTTP.Backends
		service = r.HTTP.Service
	}

	f.placeRoute(&r)
	namespace, name, _ := strings.Cut(service, "/")
	if at := f.set.FormatPosition("Service", namespace, name, ""); at != "" {
		r.Notes = append(r.Notes, fmt.Sprintf("Service %s is at %s", service, at))
		r.Notes = append(r.Notes, f.set.PodTemplatePositions(namespace, name)...)
	}

	runs := func(c explain.Backend) bool { return !f.isScaledToZero(c.Pod) }
	if len(backends) > 0 && !slices.ContainsFunc(backends, runs) {
		r.AddDoubtWithoutAdvice(model.NoEndpoints.Finding(
			"its workload has `replicas: 0`, so there is no pod until something scales it up",
			"raise the replicas, unless an autoscaler does"))
	}

	f.addGap(&r)
	r.Notes = append(r.Notes, f.set.Placeholders.Legend()...)
	for _, p := range f.set.Problems {
		if p.Code != "" && !p.Harmless {
			r.Uncheckedf("%s", p)
		}
	}

	r.NotChecked.Add(model.Unchecked.Findings(plural.CollapseSimilar(f.set.UnusedParts())...)...)
	r.NotChecked.Add(model.Unchecked.Findingf(
		"the real cluster and its other objects: here every pod is ready and on one node, and the addresses are made up"))
	return r, nil
}

// addGap makes an answer uncertain if objects outside the files could remove its cause. That cause would blame a
// selector or a name that may well be right, so the gap takes its place.
func (f *files) addGap(r *explain.Result) {
	defer r.Finalize()

	if r.Lookup != nil && r.Service == "" {
		r.RecordUnknown(f.set.Placeholders.ExplainName(r.Lookup.Name))
	}

	what, gap := f.more(r.Code, r.Object)
	if gap.Text == "" {
		return
	}

	r.NotChecked.Add(model.Unchecked.Findingf("%s: %s", what, gap.Text))
	gap.Text = fmt.Sprintf("%s may exist outside the files: %s", what, gap.Text)
	r.RecordUnknown(gap)
	if r.Code.Doc().ChangedBy&model.UnreadPolicies == 0 {
		r.Cause = gap.Text
		r.Fix = gap.Fix
		r.Advice = nil
	}
}

// more returns what a finding with a code and a cause misses, and why that may exist outside the files. why is zero for
// a mistake.
func (f *files) more(code model.Code, cause model.ObjectRef) (what string, why model.Finding) {
	kinds := code.Doc().ChangedBy
	key := lookedFor{kinds, cause}
	why, asked := f.reasons[key]
	if !asked {
		why = f.set.Unrendered.ExplainMissingKinds(kinds, cause)
		f.reasons[key] = why
	}

	switch {
	case kinds&model.UnreadBackends != 0:
		return "the backends of " + cause.String(), why
	case kinds&model.UnreadRoutes != 0:
		return "a route for " + cause.Name, why
	case kinds&model.UnreadClients != 0:
		return "further pods in namespace " + cause.Namespace, why
	case kinds&model.UnreadPolicies != 0:
		return "further policies for namespace " + cause.Namespace, why
	}
	return cause.String(), why
}

// placeRoute says where the rule of a Gateway or of Traefik is written.
func (f *files) placeRoute(r *explain.Result) {
	var route model.ObjectRef
	var field string
	if g := r.Gateway; g != nil && g.Rule != nil {
		route, field = g.Source, fmt.Sprintf("spec.rules[%d]", *g.Rule)
	} else if r.HTTP != nil {
		route = r.HTTP.Source
		field = r.HTTP.Field
	}
	if at := f.set.FormatPosition(route.Kind, route.Namespace, route.Name, field); at != "" {
		r.Notef("the rule of %s is at %s", route, at)
	}
}

func (f *files) isScaledToZero(pod string) bool {
	namespace, name, _ := strings.Cut(pod, "/")
	return f.set.IsScaledToZero(namespace, name)
}
