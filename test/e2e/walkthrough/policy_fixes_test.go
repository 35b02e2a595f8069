//go:build linux

package walkthrough

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// awaitAnswer waits until explain prints all texts, from the instance and through the API.
func (s guardedShop) awaitAnswer(t *testing.T, question string, texts ...string) {
	t.Helper()
	for _, through := range [][]string{nil, {"--kubeconfig", s.Kubeconfig()}} {
		poll.OKWithin(t, netTime, func() error {
			out := s.Verb(append(strings.Fields("explain -v "+question), through...)...).Output()
			for _, text := range texts {
				if !strings.Contains(out, text) {
					return fmt.Errorf("explain %s %s lacks %q:\n%s", question, through, text, out)
				}
			}
			return nil
		})
	}
}

func (s guardedShop) applyFix(t *testing.T, question string) explain.PolicyReport {
	t.Helper()
	var r explain.Result
	out := s.Verb(strings.Fields("explain -o json " + question)...).Stdout
	if err := json.Unmarshal([]byte(out), &r); err != nil || r.NetworkPolicies == nil ||
		r.NetworkPolicies.NextObstacle != "" {
		t.Fatal(err, out)
	}
	createAll(t, s.World, "default", r.NetworkPolicies.SuggestedYAML)
	return *r.NetworkPolicies
}

// reaches waits until the client gets an answer from a URL, or none.
func (s guardedShop) reaches(t *testing.T, url string, want bool) {
	t.Helper()
	poll.OKWithin(t, netTime, func() error {
		if r := s.Verb("kubectl", "exec", "client", "--", "timeout", "2", "wget", "-qO-", url); (r.Err == nil) != want {
			return fmt.Errorf("%s: %v", url, r.Err)
		}
		return nil
	})
}

func TestExplainFindsOutagesOfPoliciesAndItsFixesAreNarrow(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newGuardedShop(t, world.Config{Up: []string{"--nodes", "2"}})
	front := "http://" + world.InURL(s.nodes[1])
	step := func(name string, run func(*testing.T)) {
		t.Run(name, run)
		s.Kubectl(t, "delete", "networkpolicy", "--all")
	}
	egressTo := func(namespace string) {
		applyPolicy(t, s.World, "default", namespace, `{podSelector: {matchLabels: {run: client}}, policyTypes: [Egress],
  egress: [{to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: `+namespace+`}}}]}]}`)
	}
	step("egress to the controller's namespace", func(t *testing.T) {
		egressTo("default")
		s.awaitAnswer(t, "--all", "[PolicyBlocksDNS]", "in namespace default")
		egressTo("kube-system")
		s.reaches(t, "http://web", true)
		s.reaches(t, front, false)
		egressTo("ingress-nginx")
		s.reaches(t, front, true)
		s.reaches(t, "http://minato-ingress.kube-system", true)
		s.awaitAnswer(t, front+" --from pod/client", "allowed by default/ingress-nginx")
	})
	step("the fix for the proxy outlasts a new node", func(t *testing.T) {
		egressTo("kube-system")
		s.reaches(t, front, false)
		s.applyFix(t, "http://minato-ingress.kube-system --from pod/client")
		mustVerb(t, s.World, "node", "add")
		s.reaches(t, "http://"+world.InURL(s.Kubectl(t, "get", "node", "node3", "-o",
			"jsonpath={.status.addresses[0].address}")), true)
	})
	step("a webhook", func(t *testing.T) {
		createAll(t, s.World, "default", policyYAML("pods", "{ingress: [{from: [{namespaceSelector: {}}]}]}")+
			`{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: hook},
 webhooks: [{name: hook.example.com, sideEffects: None, admissionReviewVersions: [v1], timeoutSeconds: 2,
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [resourcequotas]}],
  clientConfig: {service: {namespace: default, name: web, port: 80}}}]}`)
		s.awaitAnswer(t, "--all", "[PolicyBlocksWebhook]")
		s.awaitAnswer(t, "svc/web --from apiserver", "no rule allows the address of the API server")
		s.applyFix(t, "svc/web --from apiserver")
		s.awaitAnswer(t, "--all", "0 broken, 0 warnings")
		wantText(t, s.Verb("kubectl", "create", "quota", "q").Output(), "HTTP response to HTTPS client") // it has arrived
		s.Kubectl(t, "delete", "validatingwebhookconfiguration", "hook")
	})
	step("a load balancer", func(t *testing.T) {
		applyPolicy(t, s.World, "default", "nginx", allowNginx)
		s.Kubectl(t, "expose", "pod", "web", "--name=db", "--type=LoadBalancer")
		s.Kubectl(t, "wait", "service/db", "--for=jsonpath={.status.loadBalancer.ingress}")
		at := "http://" + world.InURL(s.Kubectl(t, "get", "service/db", "-o",
			"jsonpath={.status.loadBalancer.ingress[0].ip}"))
		s.awaitAnswer(t, "--all", "[PolicyBlocksOutside]", "1 broken")
		if fix := s.applyFix(t, "svc/db --from lan"); fix.ServiceNeedingLocalPolicy != "default/db" {
			t.Fatalf("%+v", fix)
		}
		s.Kubectl(t, "patch", "service/db", "-p", `{"spec": {"externalTrafficPolicy": "Local"}}`)
		poll.OKWithin(t, netTime, func() error { return s.OnLAN("curl", "-fsS", "-m", "1", at).Err })
		s.reaches(t, at, false)
		s.awaitAnswer(t, "--all", "0 broken, 0 warnings")
	})
	t.Run("an allowlist", func(t *testing.T) {
		s.Kubectl(t, "annotate", "ingress/web", "nginx.ingress.kubernetes.io/whitelist-source-range=192.0.2.0/24")
		s.reaches(t, front, false)
		for _, from := range []string{"", " --from pod/client"} {
			s.awaitAnswer(t, front+from, "refused: the Ingress proxy answers with error 403", "admits only 192.0.2.0/24")
		}
		wantText(t, s.Verb("explain", "-v", front, "--from", "lan", "--probe").Output(), "refused: ", "do not let")
	})
	t.Run("the namespace of the context", func(t *testing.T) {
		s.Kubectl(t, "config", "set-context", "--current", "--namespace=kube-system")
		s.awaitAnswer(t, "--all", "in namespace kube-system")
	})
}
