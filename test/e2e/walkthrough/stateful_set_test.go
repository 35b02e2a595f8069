//go:build linux

package walkthrough

import (
	"strings"
	"testing"
)

// statefulSetBasics is "StatefulSet Basics".
func statefulSetBasics(t *testing.T, g guide) {
	watch := g.w.Terminal(t, g.s.dir, "kubectl get pods --watch -l app=nginx")
	g.run(t, "kubectl apply -f web.yaml", "service/nginx created\nstatefulset.apps/web created")
	if before := watch.Expect(t, podTime, `web-0 +1/1 +Running`); strings.Contains(before, "web-1") {
		t.Errorf("web-1 does not wait for web-0:\n%s", before)
	}
	watch.Expect(t, podTime, `web-1 +1/1 +Running`)
	const hostnames = `for i in 0 1; do kubectl exec "web-$i" -- sh -c 'hostname'; done`
	g.run(t, hostnames, "web-0\nweb-1\n")
	shell := g.w.Terminal(t, g.s.dir, "kubectl run -i --tty --image busybox:1.28 dns-test --restart=Never --rm")
	shell.AwaitAttached(t, podTime, "# ")
	for _, name := range []string{"web-0", "web-1"} {
		ip := g.s.shell(t, g.w, "kubectl get pod "+name+" -o jsonpath={.status.podIP}")
		wantText(t, shell.Do(t, "nslookup "+name+".nginx"), ip)
	}
	shell.Type(t, "exit\n")
	if out, err := shell.Wait(t, podTime); err != nil {
		t.Errorf("leaving the shell: %v\n%s", err, out)
	}
	g.run(t, `for i in 0 1; do kubectl exec "web-$i" -- sh -c 'echo "$(hostname)" > /usr/share/nginx/html/index.html'; done`)
	keeps := func() {
		t.Helper()
		g.until(t, `for i in 0 1; do kubectl exec -i -t "web-$i" -- curl -sS http://localhost/; done`, "web-0\nweb-1\n")
	}
	keeps()
	g.run(t, "kubectl delete pod -l app=nginx", `pod "web-0" deleted`, `pod "web-1" deleted`)
	keeps()

	g.run(t, "kubectl scale sts web --replicas=5")
	watch.Expect(t, podTime, `(?s)web-2 +1/1 +Running.*web-3 +0/1 +Pending.*web-3 +1/1 +Running.*web-4 +1/1 +Running`)
	g.run(t, `kubectl patch sts web -p '{"spec":{"replicas":3}}'`)
	watch.Expect(t, podTime, `(?s)web-4 +1/1 +Terminating.*web-3 +1/1 +Terminating`)
	g.run(t, "kubectl wait --for=delete pod/web-3 --timeout=60s; kubectl get pvc", "www-web-4 Bound")
	statefulSetUpdates(t, g)

	g.run(t, "kubectl delete statefulset web --cascade=orphan && kubectl delete pod web-0")
	g.run(t, "kubectl get pods -l app=nginx -o name", "pod/web-1\npod/web-2\n")
	g.run(t, "kubectl apply -f web.yaml", "service/nginx unchanged\nstatefulset.apps/web created")
	keeps()
	g.run(t, "kubectl wait --for=delete pod/web-2 --timeout=60s")
	g.run(t, "kubectl delete statefulset web && kubectl delete service nginx && kubectl apply -f web.yaml")
	keeps()
	g.run(t, "kubectl delete statefulset web")
	g.run(t, "sed 's/^  serviceName:/  podManagementPolicy: Parallel\\n&/' web.yaml | kubectl apply -f -")
	g.run(t, "kubectl scale statefulset/web --replicas=5 && kubectl rollout status sts/web --timeout=60s")
	g.run(t, "kubectl delete sts/web svc/nginx")
	g.run(t, "kubectl delete pvc www-web-0 www-web-1 www-web-2 www-web-3 www-web-4")
}

// statefulSetUpdates are the tutorial's updates of three pods.
func statefulSetUpdates(t *testing.T, g guide) {
	update := func(version string) {
		t.Helper()
		g.run(t, `kubectl patch statefulset web --type='json' -p='[{"op": "replace", `+
			`"path": "/spec/template/spec/containers/0/image", "value":"registry.k8s.io/nginx-slim:`+version+`"}]'`)
	}
	partition := func(first string) {
		t.Helper()
		g.run(t, `kubectl patch statefulset web -p '{"spec":{"updateStrategy":{"type":"RollingUpdate",`+
			`"rollingUpdate":{"partition":`+first+`}}}}'`)
	}
	run := func(versions string) {
		t.Helper()
		g.until(t, `for p in 0 1 2; do kubectl wait --for=condition=Ready pod "web-$p" >&2 && `+
			`kubectl get pod "web-$p" --template '{{range $i, $c := .spec.containers}}{{$c.image}}{{end}}' | cut -d : -f 2; done`,
			strings.ReplaceAll(versions, " ", "\n")+"\n")
	}
	update("0.24")
	run("0.24 0.24 0.24")
	partition("3")
	update("0.21")
	g.run(t, "kubectl delete pod web-2")
	run("0.24 0.24 0.24")
	partition("2")
	run("0.24 0.24 0.21")
	g.run(t, "kubectl delete pod web-1")
	run("0.24 0.24 0.21")
	partition("0")
	run("0.21 0.21 0.21")
	// Without the null, every cluster refuses this change.
	g.run(t, `kubectl patch statefulset web -p '{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}'`)
	update("0.24")
	run("0.21 0.21 0.21")
}
