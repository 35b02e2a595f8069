package ingress

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/installation"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source/kube"
)

// Cutover describes moving one address from ingress-nginx to minato pods that are already installed.
type Cutover struct {
	NginxWorkload model.ObjectName // the workload of ingress-nginx
	Class         string           // the --ingress-class of minato's pods
	Policy        model.IngressPolicy
}

// CutoverImpact lists the Ingresses that a Cutover would harm, as NAMESPACE/NAME.
type CutoverImpact struct {
	FailClosed     []string // would return 503, because minato does not support their access control
	NoLongerServed []string // served today, but not by minato
	NewlyServed    []string // not served today, but minato would expose them
	// UnreadObjects names the objects that could not be read and are assumed to be fine.
	UnreadObjects []string
}

// CheckCutover reports which Ingresses a cutover would harm. Unlike Check, it uses the actual settings of the installed
// pods.
func CheckCutover(ctx context.Context, client kube.API, move Cutover) (impact CutoverImpact, err error) {
	cluster, err := installation.FromCluster(ctx, client)
	if err != nil {
		return impact, err
	}

	index := slices.IndexFunc(cluster.Controllers, func(c *installation.Controller) bool {
		return c.Name == move.NginxWorkload
	})
	if index < 0 {
		return impact, fmt.Errorf("%s no longer runs ingress-nginx", move.NginxWorkload)
	}

	preview, err := cluster.Preview(ctx, move.Class, move.Policy)
	if err != nil {
		return impact, err
	}

	rp := replacement{
		Controller: cluster.Controllers[index],
		snapshot:   preview.Snapshot,
		plan:       route.New(preview.Snapshot),
	}
	for _, i := range cluster.Ingresses {
		servedToday := rp.Ingresses[i.Name] != nil
		switch {
		case rp.takesOver(i) && rp.failsClosed(i):
			impact.FailClosed = append(impact.FailClosed, i.Name.String())
		// With --disable-catch-all, ingress-nginx itself ignores an Ingress that has a default backend.
		case servedToday && !rp.serves(i) && (i.DefaultBackend == nil || !rp.Flags.HasBool("disable-catch-all", true)):
			impact.NoLongerServed = append(impact.NoLongerServed, i.Name.String())
		case !servedToday && rp.takesOver(i) && rp.serves(i):
			impact.NewlyServed = append(impact.NewlyServed, i.Name.String())
		}
	}

	// Fail if the IngressClasses or the classes' ConfigMaps could not be read. The result above could then miss that a
	// whole class stops working.
	var needed []model.ObjectName
	for _, class := range move.Policy.TakenOverClasses() {
		name, _ := move.Policy.ClassConfigMap(class)
		needed = append(needed, name)
	}

	incomplete := preview.ConfigMapSearchError != "" ||
		cluster.HasUnread("ingressclasses") || cluster.HasUnread("ConfigMap", needed...)
	if incomplete {
		return impact, errors.New(cmp.Or(preview.ConfigMapSearchError, strings.Join(cluster.UnreadObjects(), "; ")))
	}

	impact.UnreadObjects = cluster.UnreadObjects()
	return impact, nil
}
