//go:build linux

package walkthrough

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"minato/internal/cluster/apiserver/kubeversion"
	"minato/internal/run/instance"
	"minato/test/kit/previous"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// A custom resource and its definition must survive, too.
const (
	ledgerDefinition = `apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ledgers.example.com}
spec:
  group: example.com
  names: {kind: Ledger, plural: ledgers}
  scope: Namespaced
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
`
	ledger = `apiVersion: example.com/v1
kind: Ledger
metadata: {name: first}
`
)

// objects lists all objects of the cluster with their UIDs, except those that come and go by themselves.
func objects(t *testing.T, w *world.World) string {
	t.Helper()
	var kinds []string
	for _, kind := range strings.Fields(w.Kubectl(t, "api-resources", "--verbs=list", "--output=name")) {
		group := kind[strings.IndexByte(kind+".", '.'):]
		if !strings.HasPrefix(kind, "events") && group != ".metrics.k8s.io" {
			kinds = append(kinds, kind)
		}
	}
	table := w.Kubectl(t, "get", strings.Join(kinds, ","), "--all-namespaces", "--no-headers",
		"-o=custom-columns=:.kind,:.metadata.namespace,:.metadata.name,:.metadata.uid")
	return regexp.MustCompile(" +").ReplaceAllString(table, " ") // a new object can widen a column
}

func TestAClusterOfThePreviousReleaseMovesToThisOneAndBack(t *testing.T) {
	earlier, current := previous.Minato(t), testenv.Minato(t)
	t.Setenv("MINATO_BIN", earlier)
	w := world.Start(t, world.Config{Images: []string{"nginx"}, Up: []string{"--nodes", "2"},
		IPv4: "an upgrade does not depend on the IP family"})
	w.Kubectl(t, "create", "deployment", "web", "--image=nginx", "--replicas=2")
	w.Kubectl(t, "create", "service", "nodeport", "web", "--tcp=80:80", "--node-port=30080")
	w.Kubectl(t, "create", "configmap", "settings", "--from-literal=a=b")
	for i, yaml := range []string{ledgerDefinition, ledger} {
		file := filepath.Join(t.TempDir(), "ledger.yaml")
		if err := os.WriteFile(file, []byte(yaml), 0o600); err != nil {
			t.Fatal(err)
		}
		w.Kubectl(t, "create", "-f", file)
		if i == 0 {
			w.Kubectl(t, "wait", "--for=condition=Established", "crd/ledgers.example.com")
		}
	}
	w.Kubectl(t, "rollout", "status", "deployment", "web", "--timeout=60s")
	// A release without NetworkPolicies lets everything pass, and an update must not begin to enforce them.
	if strings.Contains(w.Verb("up", "--help").Stdout, "--network-policy") {
		applyPolicy(t, w, "default", "http", "{ingress: [{ports: [{port: 80}]}]}")
	}
	applyPolicy(t, w, "default", "closed", "{}")
	served := w.Kubectl(t, "api-versions")
	hasRoutes := strings.Contains(served, "gateway.networking.k8s.io/") // the first releases install no Gateway API
	if hasRoutes {
		createStickyRoute(t, w)
	}
	before := objects(t, w)
	oldBackup := filepath.Join(t.TempDir(), "backup")
	mustVerb(t, w, "backup", oldBackup)
	wantWhole := func(when string) {
		t.Helper()
		after := objects(t, w) + "\n" + w.Kubectl(t, "api-versions")
		for object := range strings.Lines(before + "\n" + served) {
			if !strings.Contains(after, object) {
				t.Errorf("%s: lost %s", when, object)
			}
		}
		if hasRoutes {
			wantStickyRoute(t, w, when)
		}
		w.Kubectl(t, "rollout", "status", "deployment", "web", "--timeout=60s")
	}

	if previous.IsLast() {
		upgradeAndRollBack(t, w, current, wantWhole)
	}

	mustVerb(t, w, "down")
	w.Minato = current
	mustVerb(t, w, "up", "--detach")
	wantWhole("a start with the new release")

	newBackup := filepath.Join(t.TempDir(), "backup")
	mustVerb(t, w, "backup", newBackup)
	restore := func(restorer, backup, starter string) {
		mustVerb(t, w, "down")
		w.Minato = restorer
		mustVerb(t, w, "restore", "--force", backup)
		w.Minato = starter
		mustVerb(t, w, "up", "--detach")
		wantWhole(fmt.Sprintf("%s restores %s, and %s starts", restorer, backup, starter))
	}
	restore(current, oldBackup, current)
	if !previous.IsLast() {
		return
	}

	restore(earlier, newBackup, earlier)
	restore(current, oldBackup, earlier)

	// The last release must also run the pods that it starts itself, after today's has enforced policies and stopped.
	w.Minato = current
	w.Kubectl(t, "delete", "networkpolicy", "http")
	for _, mode := range []string{"enforce", "off"} {
		mustVerb(t, w, "up", "--replace", "--detach", "--network-policy", mode)
	}
	w.Minato = earlier
	mustVerb(t, w, "up", "--replace", "--detach")
	w.Kubectl(t, "rollout", "restart", "deployment", "web")
	w.Kubectl(t, "rollout", "status", "deployment", "web", "--timeout=60s")
	w.Must(t, "curl", "-fsS", "--retry", "5", "--retry-all-errors", "-m", "5", upgradedURL())
	w.Minato = current
}

func upgradedURL() string { return "http://" + world.At(world.Default().Node(1), 30080) }

// upgradeAndRollBack replaces the running release with the current program, and that with the release again. No
// connection may fail meanwhile.
func upgradeAndRollBack(t *testing.T, w *world.World, current string, wantWhole func(when string)) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	client := &asker{url: upgradedURL()}
	var asking sync.WaitGroup
	asking.Go(func() { client.run(ctx, w) })

	earlier := w.Minato
	w.Minato = current
	failToReplace(t, w, earlier)
	wantWhole("a failed upgrade")

	mustVerb(t, w, "up", "--replace", "--detach")
	wantWhole("the upgrade")

	w.Minato = earlier
	mustVerb(t, w, "up", "--replace", "--detach")
	wantWhole("the rollback")

	stop()
	asking.Wait()
	if client.failed > 0 || client.asked < 10 {
		t.Errorf("%d of %d connections failed, the last with: %v", client.failed, client.asked, client.last)
	}
}

// createStickyRoute creates a route with a session cookie, in the field that the cluster's Gateway API has for its name.
func createStickyRoute(t *testing.T, w *world.World) {
	t.Helper()
	name := "cookie: {name: cart}"
	if strings.Contains(w.Kubectl(t, "explain", "httproute.spec.rules.sessionPersistence"), "sessionName") {
		name = "sessionName: cart"
	}

	file := filepath.Join(t.TempDir(), "route.yaml")
	route := "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: sticky}, " +
		"spec: {rules: [{sessionPersistence: {" + name + "}}]}}"
	if err := os.WriteFile(file, []byte("---\n"+route), 0o600); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "create", "-f", file)
}

// wantStickyRoute checks that the route of createStickyRoute has kept the name of its cookie.
func wantStickyRoute(t *testing.T, w *world.World, when string) {
	t.Helper()
	const cookieName = "-o=jsonpath={..sessionPersistence.sessionName}{..sessionPersistence.cookie.name}"
	if got := strings.TrimSpace(w.Kubectl(t, "get", "httproute", "sticky", cookieName)); got != "cart" {
		t.Errorf("%s: the route's cookie has the name %q", when, got)
	}
}

// failToReplace lets a start fail after it has taken over and saved its settings. The program must then run again.
func failToReplace(t *testing.T, w *world.World, program string) {
	t.Helper()
	taken, err := w.Host.Listen(t.Context(), "tcp", "127.0.0.1:5999")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	r := w.Verb("up", "--replace", "--detach", "--registry-port=5999")
	wantText(t, r.Stderr, "5999", "the previous binary runs the cluster again")
	if running, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", w.Signal(t, 0))); r.Err == nil || running != program {
		t.Fatalf("%s runs, want %s; the command has ended with %v", running, program, r.Err)
	}
}

func TestAnUpgradeThatFailsLeavesARunningCluster(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	current, former := w.Minato, filepath.Join(t.TempDir(), "minato")
	w.Must(t, "cp", current, former)
	w.Minato = former
	mustVerb(t, w, "up", "--replace", "--detach")
	w.Must(t, "rm", former) // as a package manager does
	w.Minato = current
	w.Kubectl(t, "create", "configmap", "kept")
	inst, err := instance.New(w.Name, w.StateDir)
	if err != nil {
		t.Fatal(err)
	}
	w.Must(t, "ln", "-sf", current, instance.BinarySymlink(inst)) // as under systemd
	failToReplace(t, w, former+" (deleted)")
	w.Must(t, "test", "-L", instance.BinarySymlink(inst))

	// The state says that the last start had an earlier Kubernetes, and the disk has no room for the backup.
	goBack := func() { w.Must(t, "sed", "-i", `/"kubernetes":/d`, filepath.Join(w.StateDir, "instance.json")) }
	goBack()
	backup, pid := filepath.Join(w.StateDir, "before-"+kubeversion.Minor+".backup"), w.Signal(t, 0)
	wantRefusal := func(why string) {
		t.Helper()
		r := w.Verb("up", "--replace", "--detach")
		if wantText(t, r.Stderr, "was not upgraded", why); r.Err == nil || w.Signal(t, 0) != pid {
			t.Fatalf("the process was replaced without a backup: %v", r.Err)
		}
	}
	w.Minato = filepath.Join(t.TempDir(), "minato")
	w.Must(t, "sh", "-c", `printf '#!/bin/sh\nulimit -f 8; exec %s "$@"' "$1" >"$0"; chmod +x "$0"`, w.Minato, current)
	wantRefusal("file too large")
	w.Minato = current
	w.Must(t, "touch", backup)
	wantRefusal("delete it")
	w.Must(t, "rm", backup)

	w.Must(t, "ln", "-s", "/dev/full", backup+".new") // must not be followed
	wantText(t, mustVerb(t, w, "up", "--replace", "--detach"), "saving "+backup)
	w.Kubectl(t, "delete", "configmap", "kept")
	goBack()
	wantText(t, mustVerb(t, w, "up", "--replace", "--detach"), "keeping "+backup)
	mustVerb(t, w, "down")
	mustVerb(t, w, "restore", "--force", backup)
	mustVerb(t, w, "up", "--detach")
	w.Kubectl(t, "get", "configmap", "kept")
}

func TestAMistypedStateFolderLeavesTheClusterAlone(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	wantRefusals := func() {
		t.Helper()
		for _, command := range []string{"up --replace --detach", "restore file", "down", "delete"} {
			r := w.Shell("/", w.Minato+" "+command+" --name "+w.Name+" --state-dir "+w.StateDir+"x")
			wantText(t, r.Stderr, "with its state in "+w.StateDir+";")
		}
	}
	wantRefusals()
	w.Kill(t) // containerd goes on
	wantRefusals()

	link := filepath.Join(t.TempDir(), "link")
	w.Must(t, "ln", "-s", w.StateDir, link)
	wantText(t, w.Shell("/", w.Minato+" up --detach --name "+w.Name+" --state-dir "+link).Stderr, "state in "+w.StateDir)
}
