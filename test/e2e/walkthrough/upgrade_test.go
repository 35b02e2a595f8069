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

// `make test-upgrade` builds the previous release and sets MINATO_PREVIOUS.
func TestAClusterOfThePreviousReleaseMovesToThisOneAndBack(t *testing.T) {
	previous, current := os.Getenv("MINATO_PREVIOUS"), os.Getenv("MINATO_BIN")
	if previous == "" {
		t.Skip("needs MINATO_PREVIOUS, the program of the previous release")
	}
	t.Setenv("MINATO_BIN", previous)
	w := world.Start(t, world.Config{Images: []string{"nginx"}, Up: []string{"--nodes", "2"}})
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

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	client := &asker{url: "http://" + world.At(world.Default().Node(1), 30080)}
	var asking sync.WaitGroup
	asking.Go(func() { client.run(ctx, w) })
	w.Minato = current
	failToReplace(t, w, previous)
	wantWhole("a failed upgrade")
	for _, step := range []struct {
		name, program string
		args          []string
	}{
		{"upgrade", current, []string{"up", "--replace", "--detach"}},
		{"return", previous, []string{"up", "--replace", "--detach"}},
		{"stop", previous, []string{"down"}},
		{"start with the new release", current, []string{"up", "--detach"}},
	} {
		if step.name == "stop" { // which ends the pods, too
			stop()
			asking.Wait()
		}
		w.Minato = step.program
		if r := w.Verb(step.args...); r.Err != nil {
			t.Fatalf("%s: %v\n%s", step.name, r.Err, r.Output())
		}
		if step.name == "stop" {
			continue
		}
		wantWhole(step.name)
	}
	if client.failed > 0 || client.asked < 10 {
		t.Errorf("%d of %d connections failed, the last with: %v", client.failed, client.asked, client.last)
	}

	newBackup := filepath.Join(t.TempDir(), "backup")
	mustVerb(t, w, "backup", newBackup)
	for _, step := range [][3]string{{previous, newBackup, previous}, {current, oldBackup, previous}, {current, oldBackup, current}} {
		mustVerb(t, w, "down")
		w.Minato = step[0]
		mustVerb(t, w, "restore", "--force", step[1])
		w.Minato = step[2]
		mustVerb(t, w, "up", "--detach")
		wantWhole(fmt.Sprint("restore ", step))
	}
	// An earlier release may know no table for policies, so it gets the cluster without one.
	w.Kubectl(t, "delete", "networkpolicy", "http", "--ignore-not-found")
	for _, mode := range []string{"enforce", "off"} {
		mustVerb(t, w, "up", "--replace", "--detach", "--network-policy", mode)
	}
	w.Minato = previous
	mustVerb(t, w, "up", "--replace", "--detach")
	w.Kubectl(t, "rollout", "restart", "deployment", "web")
	w.Kubectl(t, "rollout", "status", "deployment", "web", "--timeout=60s")
	w.Must(t, "curl", "-fsS", "--retry", "5", "--retry-all-errors", "-m", "5", client.url)
	w.Minato = current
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
