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

// manifestCluster is the cluster that a set of manifests would create. Its results refer to files and lines.
type manifestCluster struct {
	cluster         *Cluster
	set             *manifest.Set
	mayExistReasons map[missingObjectKey]model.Finding // caches ExplainMissingKinds, which scans all objects
}

type missingObjectKey struct {
	kinds model.UnreadKinds
	cause model.ObjectRef
}

// newManifestCluster builds the cluster for a set of manifests. namespace is the default for queries.
func newManifestCluster(ctx context.Context, set *manifest.Set, namespace string) (*manifestCluster, error) {
	c, err := buildClusterWithPools(ctx, set)
	if err != nil {
		return nil, err
	}

	c.Namespace = namespace
	c.setThirdParty(set.ThirdParty)
	set.Routes.AddTraefik(c.World.ThirdParty.Routes)
	// A namespace that is missing from the files may come from a source that was not rendered.
	c.World.UnreadReason = func(o model.ObjectRef) string {
		if o.Kind != "Namespace" {
			return ""
		}
		return set.Unrendered.MayExistReason(o)
	}

	for l, secrets := range set.MissingSecrets() {
		c.World.Assumptions[facts.ListenerAssumptionKey(l)] = facts.Assumption{Unchecked: secrets}
	}

	m := &manifestCluster{cluster: c, set: set, mayExistReasons: map[missingObjectKey]model.Finding{}}
	c.World.UnreadPodLabels = m.unreadPodLabels
	return m, nil
}

// explain runs a query, and adds the file positions of the objects involved.
func (m *manifestCluster) explain(q explain.Query) (explain.Result, error) {
	// Variables in the manifests were replaced with placeholders. Do the same in the query, so that the names match.
	q.To = m.set.Placeholders.Substitute(q.To)
	q.From = m.set.Placeholders.Substitute(q.From)
	r, err := m.cluster.Explain(q)
	if err != nil {
		return r, err
	}

	backends := r.Backends
	service := r.Service
	if r.HTTP != nil {
		backends = r.HTTP.Backends
		service = r.HTTP.Service
	}

	m.noteRulePosition(&r)
	namespace, name, _ := strings.Cut(service, "/")
	if at := m.set.FormatPosition("Service", namespace, name, ""); at != "" {
		r.Notes = append(r.Notes, fmt.Sprintf("Service %s is at %s", service, at))
		r.Notes = append(r.Notes, m.set.PodTemplatePositions(namespace, name)...)
	}

	isRunning := func(c explain.Backend) bool { return !m.isScaledToZero(c.Pod) }
	if len(backends) > 0 && !slices.ContainsFunc(backends, isRunning) {
		r.AddDoubtWithoutAdvice(model.NoEndpoints.Finding(
			"its workload has `replicas: 0`, so there is no pod until something scales it up",
			"raise the replicas, unless an autoscaler does"))
	}

	m.markUncertainIfFilesIncomplete(&r)
	r.Notes = append(r.Notes, m.set.Placeholders.DescribeStandIns()...)
	for _, p := range m.set.Problems {
		if p.Code != "" && !p.Harmless {
			r.Uncheckedf("%s", p)
		}
	}

	r.NotChecked.Add(model.Unchecked.Findings(plural.CollapseSimilar(m.set.IgnoredInput())...)...)
	r.NotChecked.Add(model.Unchecked.Findingf(
		"the real cluster and its other objects: here every pod is ready and on one node, and the addresses are made up"))
	return r, nil
}

// markUncertainIfFilesIncomplete marks a failure as uncertain if the missing object may exist outside the files, for
// example in an unrendered chart. Except for failures caused by policies, it also replaces the cause and the fix, which
// would blame a selector or a name that may be correct.
func (m *manifestCluster) markUncertainIfFilesIncomplete(r *explain.Result) {
	defer r.Finalize()

	if r.Lookup != nil && r.Service == "" {
		r.RecordMissingFact(m.set.Placeholders.ExplainName(r.Lookup.Name))
	}

	subject, reason := m.describeMissingObjects(r.Code, r.ObjectAtFault)
	if reason.Text == "" {
		r.RecordMissingFact(m.explainUnmatchedSelector(r.Code, r.ObjectAtFault))
		return
	}

	r.NotChecked.Add(model.Unchecked.Findingf("%s: %s", subject, reason.Text))
	reason.Text = fmt.Sprintf("%s may exist outside the files: %s", subject, reason.Text)
	r.RecordMissingFact(reason)
	if r.Code.Doc().DependsOnUnread&model.UnreadPolicies == 0 {
		r.Cause = reason.Text
		r.Fix = reason.Fix
		r.Advice = nil
	}
}

// describeMissingObjects returns what a finding says is missing, such as "the backends of Service web", and why that
// may exist outside the files. reason is zero if the finding is a real mistake.
func (m *manifestCluster) describeMissingObjects(
	code model.Code, cause model.ObjectRef,
) (subject string, reason model.Finding) {
	// kinds is a bit set of the kinds of objects that, if they existed, could make the finding wrong.
	kinds := code.Doc().DependsOnUnread
	key := missingObjectKey{kinds, cause}
	reason, cached := m.mayExistReasons[key]
	if !cached {
		reason = m.set.Unrendered.ExplainMissingKinds(kinds, cause)
		m.mayExistReasons[key] = reason
	}

	switch {
	case kinds&model.UnreadBackends != 0:
		return "the backends of " + cause.String(), reason
	case kinds&model.UnreadRoutes != 0:
		return "a route for " + cause.Name, reason
	case kinds&model.UnreadClients != 0:
		return "further pods in namespace " + cause.Namespace, reason
	case kinds&model.UnreadPolicies != 0:
		return "further policies for namespace " + cause.Namespace, reason
	}
	return cause.String(), reason
}

// noteRulePosition adds a note with the file position of the matching Gateway API or Traefik rule.
func (m *manifestCluster) noteRulePosition(r *explain.Result) {
	var route model.ObjectRef
	var field string
	if g := r.Gateway; g != nil && g.Rule != nil {
		route = g.Source
		field = fmt.Sprintf("spec.rules[%d]", *g.Rule)
	} else if r.HTTP != nil {
		route = r.HTTP.Source
		field = r.HTTP.ManifestField
	}
	if at := m.set.FormatPosition(route.Kind, route.Namespace, route.Name, field); at != "" {
		r.Notef("the rule of %s is at %s", route, at)
	}
}

func (m *manifestCluster) isScaledToZero(pod string) bool {
	namespace, name, _ := strings.Cut(pod, "/")
	return m.set.IsScaledToZero(namespace, name)
}
