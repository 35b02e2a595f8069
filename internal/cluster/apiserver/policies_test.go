package apiserver_test

import (
	"context"
	"os"
	"strings"
	"testing"

	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/cluster/apiserver/apiservertest"
)

func TestAdmissionPoliciesAreEnforced(t *testing.T) {
	s := apiservertest.Start(t, t.TempDir())
	client, ctx := apiservertest.Client(t, s), t.Context()
	api := client.AdmissionregistrationV1()
	meta := metav1.ObjectMeta{Name: "p"}
	match := &admissionregistrationv1.MatchResources{ResourceRules: []admissionregistrationv1.NamedRuleWithOperations{
		{RuleWithOperations: forConfigMaps[0]}}}
	_, err := api.ValidatingAdmissionPolicies().Create(ctx, &admissionregistrationv1.ValidatingAdmissionPolicy{
		ObjectMeta: meta, Spec: admissionregistrationv1.ValidatingAdmissionPolicySpec{MatchConstraints: match,
			Validations: []admissionregistrationv1.Validation{{Expression: `object.metadata.name != "denied"`,
				Message: "the policy says no"}}}}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := api.ValidatingAdmissionPolicyBindings().Create(ctx,
		&admissionregistrationv1.ValidatingAdmissionPolicyBinding{ObjectMeta: meta,
			Spec: admissionregistrationv1.ValidatingAdmissionPolicyBindingSpec{PolicyName: "p",
				ValidationActions: []admissionregistrationv1.ValidationAction{admissionregistrationv1.Deny}}},
		metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	_, err = api.MutatingAdmissionPolicies().Create(ctx, &admissionregistrationv1.MutatingAdmissionPolicy{
		ObjectMeta: meta, Spec: admissionregistrationv1.MutatingAdmissionPolicySpec{MatchConstraints: match,
			ReinvocationPolicy: admissionregistrationv1.NeverReinvocationPolicy,
			Mutations: []admissionregistrationv1.Mutation{{PatchType: admissionregistrationv1.PatchTypeApplyConfiguration,
				ApplyConfiguration: &admissionregistrationv1.ApplyConfiguration{
					Expression: `Object{metadata: Object.metadata{labels: {"policy": "applied"}}}`}}}}}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := api.MutatingAdmissionPolicyBindings().Create(ctx,
		&admissionregistrationv1.MutatingAdmissionPolicyBinding{ObjectMeta: meta,
			Spec: admissionregistrationv1.MutatingAdmissionPolicyBindingSpec{PolicyName: "p"}},
		metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	apiservertest.Eventually(t, func(ctx context.Context) string {
		if _, err := createConfigMap(ctx, client, "denied"); !strings.Contains(text(err), "the policy says no") {
			return "a denied ConfigMap got " + text(err)
		}
		if made, err := createConfigMap(ctx, client, "allowed"); err != nil || made.Labels["policy"] != "applied" {
			return "the mutating policy was not applied " + text(err)
		}
		return ""
	})
}

func TestTheExamplePolicyForbidsNewHostsInAnIngress(t *testing.T) {
	file, err := os.ReadFile("../../../examples/003-expose/ingress-hosts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var policy admissionregistrationv1.ValidatingAdmissionPolicy
	var binding admissionregistrationv1.ValidatingAdmissionPolicyBinding
	for i, document := range strings.Split(string(file), "\n---\n") {
		if err := yaml.UnmarshalStrict([]byte(document), []any{&policy, &binding}[i]); err != nil {
			t.Fatal(err)
		}
	}
	client, ctx := apiservertest.Client(t, apiservertest.Start(t, t.TempDir())), t.Context()
	api := client.AdmissionregistrationV1()
	if _, err := api.ValidatingAdmissionPolicies().Create(ctx, &policy, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.ValidatingAdmissionPolicyBindings().Create(ctx, &binding, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	ingresses := client.NetworkingV1().Ingresses("default")
	made, err := ingresses.Create(ctx, &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Name: "web"},
		Spec: networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{{Host: "a.example.com"}, {Host: "b.example.com"}}}},
		metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	update := func(ctx context.Context, hosts ...string) error {
		changed := made.DeepCopy()
		changed.ResourceVersion, changed.Spec.Rules = "", nil
		for _, h := range hosts {
			changed.Spec.Rules = append(changed.Spec.Rules, networkingv1.IngressRule{Host: h})
		}
		// A policy takes effect up to a second late. A host that was stored until then would no longer be new.
		_, err := ingresses.Update(ctx, changed, metav1.UpdateOptions{DryRun: []string{metav1.DryRunAll}})
		return err
	}
	apiservertest.Eventually(t, func(ctx context.Context) string {
		if err := update(ctx, "a.example.com", "c.example.com"); !strings.Contains(text(err), "create another Ingress") {
			return "an Ingress with a new host got " + text(err)
		}
		return ""
	})
	if err := update(ctx, "b.example.com", ""); err != nil {
		t.Errorf("an Ingress without a new host: %v", err)
	}
}
