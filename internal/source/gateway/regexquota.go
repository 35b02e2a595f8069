package gateway

import (
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// expandingRoute is a route with regular expressions that take much more memory than their text. Convert does not
// compile these, because it cannot know whether the namespace has room for them; see package regexquota.
type expandingRoute struct {
	source *unstructured.Unstructured // only the parts that readRoute needs
	steps  int
}

func newExpandingRoute(u *unstructured.Unstructured, steps int) *expandingRoute {
	source := &unstructured.Unstructured{Object: map[string]any{"spec": u.Object["spec"]}}
	source.SetAnnotations(u.GetAnnotations())
	return &expandingRoute{source: source, steps: steps}
}

// chargeRegexQuota records what a route that has changed, or was deleted, needs of its namespace's quota.
func (g *Graph) chargeRegexQuota(v *vertex) {
	var steps int
	if !v.deleted && v.route.expanding != nil {
		steps = v.route.expanding.steps
	}
	g.regexQuota.Set(v.spec.ObjectMeta, steps)
}

// admittedRoute returns the route with all the regular expressions that its namespace has room for.
func (j *resolveJob) admittedRoute() *routeSpec {
	expanding := j.route.expanding
	if expanding == nil || j.graph.regexQuota.Refuses(j.Ref) {
		return j.route
	}

	const isWithinQuota = true
	route, _ := readRoute(expanding.source, new(*j.spec), isWithinQuota) // Convert has decoded the same spec
	return route
}
