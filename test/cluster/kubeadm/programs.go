//go:build linux

package kubeadm

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
)

// The versions of Kubernetes from conda-forge: the usual one, and the oldest that is tested.
const kubernetesVersion, oldestVersion = "1.34.3", "1.31.4"

// newest stands for the version of Kubernetes in minato's go.mod, which is built from that module.
const newest = "newest"

// defaultVersion returns the version of Kubernetes for layouts that name none.
func defaultVersion() string {
	if os.Getenv("KUBERNETES") == newest {
		return newest
	}
	return kubernetesVersion
}

// cacheDir returns the folder for the programs of clusters, with a slash at its end.
func cacheDir(t testing.TB) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(cache, "minato", "cluster") + "/"
}

// expectPackages ends the test if the real machine lacks a program that the nodes borrow from it.
func expectPackages(t testing.TB) {
	t.Helper()
	for _, program := range []string{"containerd", "runc", "/usr/lib/cni/bridge", "ip", "nft", "iptables", "ipset"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatalf("%s is missing; install it with `scripts/setup cluster`", program)
		}
	}
}

// fromConda returns the path of a program of Kubernetes, helm, helm3 or talosctl. The folder $KUBERNETES comes first.
// Otherwise the program is that of conda-forge, which is installed at the first need.
func fromConda(t testing.TB, name, version string) string {
	t.Helper()
	if dir := os.Getenv("KUBERNETES"); dir != "" {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			return filepath.Join(dir, name)
		}
	}
	env := cacheDir(t) + "kubernetes-" + version
	packages := []string{"kubernetes-server=" + version, "kubernetes-client=" + version,
		"kubernetes-helm=4"}
	if name == "helm3" {
		env, name, packages = cacheDir(t)+name, "helm", []string{"kubernetes-helm=3"}
	}
	if name == "talosctl" {
		env, packages = cacheDir(t)+name, []string{"talosctl=1.12"}
	}
	program, complete := filepath.Join(env, "bin", name), filepath.Join(env, "complete")
	if _, err := os.Stat(complete); err == nil {
		return program
	}
	if _, err := exec.LookPath("micromamba"); err != nil {
		t.Fatalf("%s comes from conda-forge, but micromamba is not on the PATH; install micromamba, "+
			"or set KUBERNETES to a folder with the programs of Kubernetes and helm", name)
	}
	if err := os.RemoveAll(env); err != nil { // an installation that was interrupted
		t.Fatal(err)
	}
	out, err := exec.Command("micromamba", append([]string{"create", "--quiet", "--yes", "--prefix", env,
		"--override-channels", "--channel", "conda-forge"}, packages...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("install %s with micromamba: %v\n%s", packages, err, out)
	}
	writeFile(t, complete, "", 0o644)
	return program
}

// program returns the path of a program.
func (c *Cluster) program(t testing.TB, name string) string {
	t.Helper()
	isKubernetes, isHelm := strings.HasPrefix(name, "kube"), strings.HasPrefix(name, "helm")
	switch {
	case isKubernetes && c.layout.Version == newest:
		return fromModule(t, name)
	case isHelm && c.layout.Version == newest:
		return fromConda(t, name, kubernetesVersion)
	case isKubernetes || isHelm:
		return fromConda(t, name, c.layout.Version)
	}
	return c.bin + name
}

// fromModule returns the path of a program of Kubernetes, which it builds at the first need.
func fromModule(t testing.TB, name string) string {
	t.Helper()
	dir := cacheDir(t) + "kubernetes-" + upstream(t, "Version") + "/"
	if _, err := os.Stat(dir + name); err == nil {
		return dir + name
	}

	// The programs need more modules than the tests, so Go completes a copy of go.mod. Kubernetes requires its own
	// modules at v0.0.0, which does not exist.
	staging := "v0" + strings.TrimPrefix(upstream(t, "Version"), "v1")
	text := readFile(t, "go.mod")
	for _, match := range stagingModule.FindAllStringSubmatch(readFile(t, upstream(t, "GoMod")), -1) {
		text += fmt.Sprintf("replace %s v0.0.0 => %[1]s %s\n", match[1], staging)
	}
	writeFile(t, dir+"build.mod", text, 0o644)
	writeFile(t, dir+"build.sum", readFile(t, "go.sum"), 0o644)

	goCommand(t, "build", "-mod=mod", "-modfile="+dir+"build.mod", "-ldflags", linkerFlags(t), "-o", dir,
		"k8s.io/kubernetes/cmd/"+name)
	return dir + name
}

var stagingModule = regexp.MustCompile(`(?m)^\t(k8s\.io/\S+) => \./staging/`)

// linkerFlags strip a program, and tell it its version of Kubernetes.
func linkerFlags(t testing.TB) string {
	t.Helper()
	const set = " -X k8s.io/component-base/version.git"
	version := upstream(t, "Version")
	return "-s -w" + set + "Version=" + version + set + "Major=1" + set + "Minor=" + strings.Split(version, ".")[1]
}

// build builds packages into cacheDir, and returns that folder. verb is that of the go command; its flags come before
// the packages.
func build(t testing.TB, verb string, packages ...string) string {
	t.Helper()
	goCommand(t, append([]string{verb, "-ldflags", linkerFlags(t), "-o", cacheDir(t)}, packages...)...)
	return cacheDir(t)
}

// buildPrograms builds testdata/programs and Flannel into cacheDir. Their module is written here, with minato's
// version of every module that both need. So they share most of their compiled packages with minato, and no go.mod has
// to follow it.
func buildPrograms(t testing.TB) {
	t.Helper()
	type module struct{ Path, Version string }
	var minato struct {
		Go      string
		Require []module
		Replace []struct{ Old, New module }
	}
	if err := json.Unmarshal([]byte(goCommand(t, "mod", "edit", "-json", "../../../go.mod")), &minato); err != nil {
		t.Fatalf("read minato's go.mod: %v", err)
	}
	replaced := map[string]string{}
	for _, r := range minato.Replace {
		replaced[r.Old.Path] = r.New.Version
	}
	text := "module programs\ngo " + minato.Go + `
require github.com/coredns/coredns v1.15.0
require github.com/cloudnativelabs/kube-router/v2 v2.1.0
require ` + flannelModule + "\n"
	for _, m := range minato.Require {
		if version := replaced[m.Path]; version != "" {
			m.Version = version
		}
		if m.Path != "k8s.io/kubernetes" {
			text += fmt.Sprintf("require %s %s\nreplace %[1]s => %[1]s %[2]s\n", m.Path, m.Version)
		}
	}
	// Go needs many seconds to complete the go.mod, so the programs are built only if their input has changed.
	source, input := cacheDir(t)+"programs", runtime.Version()+text+readFile(t, "testdata/programs/coredns/main.go")+
		readFile(t, "testdata/programs/policies/main.go")
	if built, _ := os.ReadFile(source + "/input"); string(built) == input {
		return
	}
	if err := os.RemoveAll(source); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(source, os.DirFS("testdata/programs")); err != nil {
		t.Fatal(err)
	}
	writeFile(t, source+"/flanneld/main.go", flannelMain(t), 0o644)
	writeFile(t, source+"/go.mod", text, 0o644)
	writeFile(t, source+"/go.sum", readFile(t, "../../../go.sum"), 0o644)
	goCommand(t, "build", "-C", source, "-mod=mod", "-ldflags", "-s -w", "-o", cacheDir(t), "./...")
	writeFile(t, source+"/input", input, 0o644)
}

// buildEtcd returns the path of an etcd for kubeadm. minato's own version lacks flags that the oldest kubeadm sets.
func buildEtcd(t testing.TB) string {
	t.Helper()
	const module = "go.etcd.io/etcd/server/v3"
	source, program := t.TempDir(), cacheDir(t)+"etcd"
	writeFile(t, source+"/go.mod", "module etcd\nrequire "+module+" v3.6.17\n", 0o644)
	goCommand(t, "build", "-C", source, "-mod=mod", "-ldflags", "-s -w", "-o", program, module)
	return program
}

// upstream returns a field of upstream's module, as `go help list` describes it.
func upstream(t testing.TB, field string) string {
	t.Helper()
	return goCommand(t, "list", "-m", "-f", "{{."+field+"}}", "k8s.io/kubernetes")
}

func goCommand(t testing.TB, args ...string) string {
	t.Helper()
	t.Log("go", strings.Join(args, " ")) // a first build takes minutes

	cmd := exec.Command("go", args...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("build the programs of the cluster: go %s: %v", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(out))
}

func readFile(t testing.TB, file string) string {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func writeFile(t testing.TB, file, content string, mode os.FileMode) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(content), mode); err != nil {
		t.Fatal(err)
	}
}
