//go:build linux

package walkthrough

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// The tutorials of kubernetes.io about persistent volumes work as they are written: with the same commands, names and
// images, and with WordPress and a database that really run.
func TestTutorialsOfKubernetesIO(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"nginx", "registry.k8s.io/nginx-slim:0.21",
		"registry.k8s.io/nginx-slim:0.24", "busybox:1.28"}})
	testdata, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	for name, steps := range map[string]func(*testing.T, guide){
		"StatefulSetBasics": statefulSetBasics, "WordPress": wordPress, "APodUsesAPersistentVolume": persistentVolume,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := guide{w, &source{dir: t.TempDir()}}
			s.run(t, "cp "+testdata+"/*.yaml .")
			steps(t, s)
		})
	}
}

// guide is a tutorial whose files are in a folder of its own.
type guide struct {
	w *world.World
	s *source
}

// run runs a line of shell, and checks that its output has all these parts. Several spaces count as one: the
// tutorials share a namespace, so the width of a column depends on the objects of the others.
func (g guide) run(t *testing.T, line string, parts ...string) {
	t.Helper()
	wantText(t, regexp.MustCompile(" +").ReplaceAllString(g.s.shell(t, g.w, line), " "), parts...)
}

// until repeats a line of shell until its output is text.
func (g guide) until(t *testing.T, line, text string) {
	t.Helper()
	poll.OKWithin(t, podTime, func() error {
		r := g.w.Shell(g.s.dir, line)
		if got := strings.ReplaceAll(r.Stdout, "\r", ""); r.Err != nil || got != text {
			return fmt.Errorf("%s: %q, %v, want %q\n%s", line, got, r.Err, text, r.Stderr)
		}
		return nil
	})
}

// wordPress is "Example: Deploying WordPress and MySQL with Persistent Volumes".
func wordPress(t *testing.T, g guide) {
	g.w.LoadImages(t, "mysql:8.0", "wordpress:6.2.1-apache")
	g.run(t, `cat <<EOF >kustomization.yaml
secretGenerator:
- name: mysql-pass
  literals:
  - password=YOUR_PASSWORD
resources:
- wordpress.yaml
EOF`)
	g.run(t, "kubectl apply -k ./", "secret/mysql-pass-5m26tmdb5k created", "deployment.apps/wordpress created")
	g.run(t, "kubectl get secrets", "mysql-pass-5m26tmdb5k Opaque")
	site := "http://" + world.InURL(strings.TrimSpace(g.s.shell(t, g.w,
		"kubectl wait --for=jsonpath={.status.loadBalancer.ingress} service wordpress --timeout=60s >&2 && "+
			"kubectl get service wordpress -o jsonpath={.status.loadBalancer.ingress[0].ip}")))
	title := "curl -sSL --max-time 20 " + site + " | grep -o '<title>.*</title>'"
	g.until(t, title, "<title>WordPress &rsaquo; Installation</title>\n")
	g.run(t, "curl -sS '"+site+"/wp-admin/install.php?step=2' -d weblog_title=Harbour -d user_name=me "+
		"-d admin_password=secret -d admin_password2=secret -d pw_weak=on -d admin_email=me@example.com", "Success!")
	g.until(t, title, "<title>Harbour</title>\n")
	g.run(t, "kubectl get pvc", "mysql-pv-claim Bound", "wp-pv-claim Bound")
	g.run(t, "kubectl delete pod -l app=wordpress")
	g.until(t, title, "<title>Harbour</title>\n")
	g.run(t, "kubectl delete -k ./")
}

// persistentVolume is "Configure a Pod to Use a PersistentVolume for Storage".
func persistentVolume(t *testing.T, g guide) {
	folder := filepath.Join(g.s.dir, "data")
	g.run(t, "minato node exec node1 -- mkdir "+folder)
	g.run(t, "minato node exec node1 -- sh -c \"echo 'Hello from Kubernetes storage' > "+folder+"/index.html\"")
	g.run(t, "sed s:FOLDER:"+folder+": volume.yaml | kubectl apply -f -")
	g.run(t, "kubectl wait --for=condition=Ready pod/task-pv-pod --timeout=60s")
	g.run(t, "kubectl get pv task-pv-volume", "RWO Retain Bound default/task-pv-claim manual")
	g.run(t, "minato node exec node1 -- curl -sS http://"+
		world.InURL(g.s.shell(t, g.w, "kubectl get pod task-pv-pod -o jsonpath={.status.podIP}")),
		"Hello from Kubernetes storage")
	g.run(t, "kubectl exec task-pv-pod -- id -G", " 1234")
	g.run(t, "kubectl delete pod/task-pv-pod pvc/task-pv-claim pv/task-pv-volume")
	g.run(t, "cat "+folder+"/index.html", "Hello from Kubernetes storage")
}
