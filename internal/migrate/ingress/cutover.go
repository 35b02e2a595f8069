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
	From   model.ObjectName // the workload of ingress-nginx
	Class  string           // the --ingress-class of minato's pods
	Policy model.IngressPolicy
}

// CutoverImpact lists the Ingresses that a Cutover would harm, as NAMESPACE/NAME.
type CutoverImpact struct {
	FailClosed []string // minato does not support their access protection
	Lost       []string // only ingress-nginx serves them
	Gained     []string // only minato serves them
	// UnreadObjects names the objects that could not be read and are assumed to be fine.
	UnreadObjects []string
}

// CheckCutover reports which Ingresses a cutover would harm. Unlike Check, it uses the actual settings of the installed
// pods.
func CheckCutover(ctx context.Context, client kube.API, move Cutover) (v CutoverImpact, err error) {
	cluster, err := installation.FromCluster(ctx, client)
	if err != nil {
		return v, err
	}

	index := slices.IndexFunc(cluster.Controllers, func(c *installation.Controller) bool { return c.Name == move.From })
	if index < 0 {
		return v, fmt.Errorf("%s no longer runs ingress-nginx", move.From)
	}

	preview, err := cluster.Preview(ctx, move.Class, move.Policy)
	if err != nil {
		return v, err
	}

	s := replacement{Controller: cluster.Controllers[index], snapshot: preview.Snapshot, plan: route.New(preview.Snapshot)}
	for _, i := range cluster.Ingresses {
		servedToday := s.Ingresses[i.Name] != nil
		switch {
		case s.takesOver(i) && s.failsClosed(i):
			v.FailClosed = append(v.FailClosed, i.Name.String())
		case servedToday && !s.serves(i) && (i.DefaultBackend == nil || !s.Flags.HasBool("disable-catch-all", true)):
			v.Lost = append(v.Lost, i.Name.String())
		case !servedToday && s.takesOver(i) && s.serves(i):
			v.Gained = append(v.Gained, i.Name.String())
		}
	}

	// If the IngressClasses or these ConfigMaps were not read, a whole class could fail closed or be lost unnoticed.
	var needed []model.ObjectName
	for _, class := range move.Policy.TakenOverClasses() {
		name, _ := move.Policy.ClassConfigMap(class)
		needed = append(needed, name)
	}

	incomplete := preview.ConfigMapSearchError != "" ||
		cluster.HasUnread("ingressclasses") || cluster.HasUnread("ConfigMap", needed...)
	if incomplete {
		return v, errors.New(cmp.Or(preview.ConfigMapSearchError, strings.Join(cluster.UnreadObjects(), "; ")))
	}

	v.UnreadObjects = cluster.UnreadObjects()
	return v, nil
}
