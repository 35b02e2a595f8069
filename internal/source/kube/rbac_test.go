package kube

import (
	"bytes"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/yaml"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/metallb"
)

// rightsIn returns the rules of the roles in some manifests, by namespace. A test of the chart keeps these files equal
// to what the chart renders.
func rightsIn(t *testing.T, files string) map[string][]rbacv1.PolicyRule {
	all := map[string][]rbacv1.PolicyRule{}
	for name := range strings.FieldsSeq(files) {
		text, err := os.ReadFile("../../../deploy/" + name + ".yaml")
		for documents := yaml.NewYAMLToJSONDecoder(bytes.NewReader(text)); err == nil; {
			var role rbacv1.Role
			if err = documents.Decode(&role); role.Name == "minato-pool-namespace" { // it is bound only there
				role.Namespace = metallb.PoolConfigNamespace
			}
			all[role.Namespace] = append(all[role.Namespace], role.Rules...)
		}
		if err != io.EOF {
			t.Fatal(err)
		}
	}
	return all
}

func TestTheChartLetsEachJobWatchItsInputsAndNothingElse(t *testing.T) {
	for files, jobs := range map[string]source.Components{
		"proxy":                 {ReadNodes: true},
		"proxy dns":             {ReadDNS: true},
		"proxy loadbalancer":    {ReadLoadBalancing: true},
		"proxy ingress":         {ReadIngresses: true},
		"proxy ingress gateway": {ReadIngresses: true, ReadGateways: true},
	} {
		rights := rightsIn(t, files)
		// These are watched too, but are in no snapshot.
		used := []string{"servicecidrs", "leases", "servicebgpstatuses", "servicel2statuses"}
		need := func(verb string, r schema.GroupVersionResource, q source.Query) {
			used = append(used, r.Resource)
			if !slices.ContainsFunc(slices.Concat(rights[""], rights[q.Namespace]), func(rule rbacv1.PolicyRule) bool {
				return slices.Contains(rule.Verbs, verb) && slices.Contains(rule.APIGroups, r.Group) &&
					slices.Contains(rule.Resources, r.Resource) &&
					(rule.ResourceNames == nil || slices.Contains(rule.ResourceNames, q.Name))
			}) {
				t.Errorf("%s: no right to %s %s %+v", files, verb, r.GroupResource(), q)
			}
		}
		policy := source.AdminRestrictions{IngressPolicy: model.IngressPolicy{TakeOverClass: "nginx"}}
		for _, in := range source.Inputs(jobs, policy, source.LoadBalancerDefaults{}) {
			need("list", in.GroupVersionResource(""), in.Query)
			if need("watch", in.GroupVersionResource(""), in.Query); in.IsCustomResource() {
				need("watch", crdResource, source.Query{Name: in.GroupVersionResource("").GroupResource().String()})
			}
		}
		for _, rule := range slices.Concat(slices.Collect(maps.Values(rights))...) {
			for _, resource := range rule.Resources {
				if slices.Contains(rule.Verbs, "watch") && !slices.Contains(used, strings.TrimSuffix(resource, "/status")) {
					t.Errorf("%s: nothing needs the right to watch %s", files, resource)
				}
			}
		}
	}
}
