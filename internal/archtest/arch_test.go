package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "minato/"

// source is one Go file of the module that is not a test.
type source struct {
	pkg     string // folder below the module's root
	file    string
	ast     *ast.File
	imports []string
}

func sources(t *testing.T) []source {
	t.Helper()
	root := "../.."
	var all []source
	err := filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, _ := filepath.Rel(root, p)
		if d.IsDir() {
			if _, err := os.Stat(filepath.Join(p, "go.mod")); (err == nil && rel != ".") || d.Name() == "testdata" ||
				(strings.HasPrefix(d.Name(), ".") && rel != ".") {
				return fs.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(p, ".go") || strings.HasSuffix(p, "_test.go") {
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), p, nil, parser.ParseComments)
		if err != nil {
			return err
		}
		s := source{pkg: filepath.ToSlash(filepath.Dir(rel)), file: rel, ast: f}
		for _, im := range f.Imports {
			v, err := strconv.Unquote(im.Path.Value)
			if err != nil {
				return err
			}
			s.imports = append(s.imports, v)
		}
		all = append(all, s)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 20 {
		t.Fatalf("found only %d files: the walk is broken", len(all))
	}
	return all
}

// within reports whether pkg is one of the folders or lies below one.
func within(pkg string, folders ...string) bool {
	return slices.ContainsFunc(folders, func(f string) bool { return pkg == f || strings.HasPrefix(pkg, f+"/") })
}

func std(imp string) bool {
	first, _, _ := strings.Cut(imp, "/")
	return !strings.Contains(first, ".") && first != "minato"
}

// plans are the packages that compute what is wanted. They must be pure.
var plans = []string{
	"internal/dataplane/nftables", "internal/dns", "internal/loadbalancer/announce", "internal/route", "internal/loadbalancer/health",
	"internal/loadbalancer/ipam", "internal/inspect/explain", "internal/inspect/flows", "internal/dataplane/policy",
}

// planOf returns the plan that a package is or belongs to; "" if there is none. Only route and explain have several
// packages.
func planOf(pkg string) string {
	for _, folder := range []string{"internal/route", "internal/inspect/explain"} {
		if within(pkg, folder) {
			pkg = folder
		}
	}
	if !slices.Contains(plans, pkg) {
		return ""
	}
	return pkg
}

func isPlan(pkg string) bool { return planOf(pkg) != "" }

// isModel reports whether a package is the model, or has the same limits.
func isModel(pkg string) bool {
	return within(pkg, "internal/model", "internal/apply/drain", "internal/gather/facts")
}

// rules forbid imports. Each one says why.
var rules = []struct {
	name   string
	why    string
	breaks func(s source, imp string) bool
}{
	{
		"model imports the standard library only",
		"every package imports the model, and so also everything that the model imports",
		func(s source, imp string) bool {
			return isModel(s.pkg) && !std(imp) && imp != module+"internal/model"
		},
	},
	{
		"model and plans do no I/O",
		"a plan depends only on the snapshot, so it can be tested, repeated and explained",
		func(s source, imp string) bool {
			return (isModel(s.pkg) || isPlan(s.pkg)) &&
				slices.Contains([]string{"net", "os", "os/exec", "syscall", "net/http", "log/slog", "golang.org/x/sys/unix",
					"github.com/vishvananda/netlink"}, imp)
		},
	},
	{
		"a plan imports no other plan",
		"components are independent, so each can be added or removed alone; only explain reads all plans",
		func(s source, imp string) bool {
			other := planOf(strings.TrimPrefix(imp, module))
			return isPlan(s.pkg) && planOf(s.pkg) != "internal/inspect/explain" && other != "" && other != planOf(s.pkg)
		},
	},
	{
		"below explain, packages import only those after them in its comment",
		"--all and a single explanation share their causes, and no cause depends on a client or on the printing",
		func(s source, imp string) bool {
			order := []string{"/printer", "/calls", "/trace", "/check", "/policy", "/lookup", "/query", "/cause", ""}
			from, inside := strings.CutPrefix(s.pkg, "internal/inspect/explain")
			to, own := strings.CutPrefix(imp, module+"internal/inspect/explain")
			return inside && own && slices.Index(order, to) <= slices.Index(order, from)
		},
	},
	{
		"below route, packages import only the table, and the proxy imports no compiler",
		"the table and the proxy know no API, and the compiler for one API knows no other",
		func(s source, imp string) bool {
			own := strings.TrimPrefix(imp, module)
			if !within(own, "internal/route") || own == "internal/route/table" {
				return false
			}
			return strings.HasPrefix(s.pkg, "internal/route/") ||
				within(s.pkg, "internal/proxy") && own != "internal/route"
		},
	},
	{
		"the engines of the proxy know no filter, no pool, no route and no other engine",
		"an engine only does the framing, so that every decision is the same with both",
		func(s source, imp string) bool {
			return within(s.pkg, engines...) && strings.HasPrefix(imp, module) &&
				!within(strings.TrimPrefix(imp, module), "internal/proxy/message", "internal/proxy/wire", "internal/model",
					"internal/sys")
		},
	},
	{
		"filters know no engine",
		"every filter works with both engines",
		func(s source, imp string) bool {
			return s.pkg == "internal/proxy/filter" &&
				within(strings.TrimPrefix(imp, module), engines...)
		},
	},
	{
		"k8s.io only in source, gather, statuswriter, cluster and the kubectl command",
		"Kubernetes types end where the model begins",
		func(s source, imp string) bool {
			return strings.HasPrefix(imp, "k8s.io/") &&
				!within(s.pkg, "internal/source", "internal/statuswriter", "internal/cluster", "internal/cli/kubectl",
					"internal/gather", "internal/migrate", "internal/inspect/podexec", "internal/liveness/deadnodes", "test", "bench") &&
				s.pkg != "internal/inspect/verify" &&
				s.pkg != "internal/inspect/liveprobe/incluster" && s.pkg != "internal/inspect/installed"
		},
	},
	{
		"k8s.io/kubernetes only in cluster and the kubectl command",
		"it is not a supported library, so each of its releases may break our code",
		func(s source, imp string) bool {
			return strings.HasPrefix(imp, "k8s.io/kubernetes/") &&
				!within(s.pkg, "internal/cluster", "internal/cli/kubectl", "test/kit")
		},
	},
	{
		"rules do not import assign, assign does not import kernel, and conntrack imports none of them",
		"a reader can understand the rules, the assignment and the commit one at a time",
		func(s source, imp string) bool {
			forbidden := map[string][]string{
				"internal/dataplane/nftables/rules": {"internal/dataplane/nftables/assign", "internal/dataplane/nftables/kernel",
					"internal/dataplane/conntrack"},
				"internal/dataplane/nftables/assign": {"internal/dataplane/nftables/kernel", "internal/dataplane/conntrack",
					"internal/sys/netns"},
				"internal/dataplane/conntrack": {"internal/dataplane/nftables/rules", "internal/dataplane/nftables/assign",
					"internal/dataplane/nftables/kernel"},
			}
			return slices.Contains(forbidden[s.pkg], strings.TrimPrefix(imp, module))
		},
	},
	{
		"assign does no I/O and reads no clock",
		"Assign(previous, plan) is a pure function, and knows earlier states only from previous",
		func(s source, imp string) bool {
			return s.pkg == "internal/dataplane/nftables/assign" &&
				slices.Contains([]string{"context", "net", "os", "time", "log/slog", "sync"}, imp)
		},
	},
	{
		"only tests import the test kit",
		"its fakes and its shortcuts must not reach a binary",
		func(s source, imp string) bool {
			return strings.HasPrefix(imp, module+"test/") && !within(s.pkg, "test", "bench")
		},
	},
	{
		"only cmd and cli import run",
		"package run connects all components; none of them may depend on it",
		func(s source, imp string) bool {
			return imp == module+"internal/run" && !within(s.pkg, "cmd", "internal/cli")
		},
	},
	{
		"cluster does not import the data path",
		"minato-agent runs the same data path without the embedded cluster",
		func(s source, imp string) bool {
			return within(s.pkg, "internal/cluster") && within(strings.TrimPrefix(imp, module),
				"internal/dataplane", "internal/dns", "internal/loadbalancer/announce", "internal/route", "internal/apply", "internal/inspect/explain",
				"internal/source", "internal/gather")
		},
	},
	{
		"the data path does not import the embedded cluster",
		"minato-agent runs the same data path without the embedded cluster",
		func(s source, imp string) bool {
			return within(s.pkg, "internal/model", "internal/source", "internal/apply", "internal/dataplane", "internal/dns",
				"internal/loadbalancer/announce", "internal/route", "internal/loadbalancer/health", "internal/inspect/explain", "internal/apply/status",
				"internal/node", "internal/gather", "internal/agent", "internal/liveness") &&
				within(strings.TrimPrefix(imp, module), "internal/cluster", "internal/run/instance", "internal/run", "internal/cli")
		},
	},
}

func TestImportRules(t *testing.T) {
	all := sources(t)
	for _, r := range rules {
		t.Run(r.name, func(t *testing.T) {
			for _, s := range all {
				for _, imp := range s.imports {
					if r.breaks(s, imp) {
						t.Errorf("%s imports %s: %s", s.file, imp, r.why)
					}
				}
			}
		})
	}
}

func TestAgentLinksNoKubernetesAndNoStore(t *testing.T) {
	imports := map[string][]string{}
	for _, s := range sources(t) {
		imports[s.pkg] = append(imports[s.pkg], s.imports...)
	}
	seen := map[string]bool{}
	var visit func(pkg string)
	visit = func(pkg string) {
		if seen[pkg] {
			return
		}
		seen[pkg] = true
		for _, imp := range imports[pkg] {
			if strings.HasPrefix(imp, "k8s.io/kubernetes/") || strings.HasPrefix(imp, "go.etcd.io/etcd/server/") {
				t.Errorf("minato-agent links %s through %s, but it must stay small because it runs on every node", imp, pkg)
			}
			if own, ok := strings.CutPrefix(imp, module); ok {
				visit(own)
			}
		}
	}
	visit("cmd/minato-agent")
	if !seen["internal/dataplane/nftables/kernel"] || !seen["internal/source/kube"] {
		t.Error("the search did not find the data path of minato-agent, so this test checks nothing")
	}
}

func TestOnlyTheKitHasPackagesForTests(t *testing.T) {
	used := map[string]bool{"internal/archtest": true}
	all := sources(t)
	for _, s := range all {
		for _, imp := range s.imports {
			if !within(s.pkg, "test", "bench") {
				used[strings.TrimPrefix(imp, module)] = true
			}
		}
	}

	for _, s := range all {
		if within(s.pkg, "internal") && s.ast.Name.Name != "main" && !used[s.pkg] {
			t.Errorf("no program uses %s: move it to test/kit, or delete it", s.file)
		}
	}
}

func TestEverySuiteIsInATier(t *testing.T) {
	entries, err := os.ReadDir("../../test")
	if err != nil {
		t.Fatal(err)
	}

	makefile := read(t, "Makefile")
	for _, e := range entries {
		hasTarget := strings.Contains(makefile, "\ntest-"+e.Name()+":")
		if e.IsDir() && !hasTarget && e.Name() != "kit" && e.Name() != "cmd" {
			t.Errorf("no target of make runs test/%s: move it into a tier", e.Name())
		}
	}
}

func TestPlansReadNoClock(t *testing.T) {
	for _, s := range sources(t) {
		if !isModel(s.pkg) && !isPlan(s.pkg) {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			sel, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			if x, ok := sel.X.(*ast.Ident); ok && x.Name == "time" && (sel.Sel.Name == "Now" || sel.Sel.Name == "Since") {
				t.Errorf("%s calls time.%s: a plan must give the same answer at any time", s.file, sel.Sel.Name)
			}
			return true
		})
	}
}

func TestTheRouteTableKnowsNoAPI(t *testing.T) {
	files := 0
	for _, s := range sources(t) {
		if s.pkg != "internal/route/table" {
			continue
		}
		files++
		ast.Inspect(s.ast, func(n ast.Node) bool {
			id, ok := n.(*ast.Ident)
			if ok && (strings.Contains(id.Name, "Ingress") || strings.Contains(id.Name, "Gateway")) {
				t.Errorf("%s uses %s: let a compiler write the difference into the rules as data", s.file, id.Name)
			}
			return true
		})
	}
	if files == 0 {
		t.Error("the search did not find the route table, so this test checks nothing")
	}
}

func TestNoInitFunctions(t *testing.T) {
	for _, s := range sources(t) {
		for _, d := range s.ast.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name == "init" {
				t.Errorf("%s has an init function: call the code from internal/run instead, where a reader finds it", s.file)
			}
		}
	}
}

func TestEveryPackageSaysWhatItIs(t *testing.T) {
	documented := map[string]bool{}
	for _, s := range sources(t) {
		doc := s.ast.Doc.Text()
		documented[s.pkg] = documented[s.pkg] || strings.HasPrefix(doc, "Package "+path.Base(s.pkg)) ||
			strings.HasPrefix(doc, "Command ") ||
			(s.ast.Name.Name != path.Base(s.pkg) && strings.HasPrefix(doc, "Package "+s.ast.Name.Name))
	}
	for pkg, ok := range documented {
		if !ok {
			t.Errorf("package %s has no documentation: say what it does, and what it does not do", pkg)
		}
	}
}

func TestMainIsShort(t *testing.T) {
	if n := strings.Count(read(t, "cmd/minato/main.go"), "\n"); n > 40 {
		t.Errorf("cmd/minato/main.go has %d lines, at most 40 are allowed: move commands to internal/cli", n)
	}
}

func TestFilesAreReadable(t *testing.T) {
	for _, s := range sources(t) {
		b, err := os.ReadFile(filepath.Join("../..", s.file))
		if err != nil {
			t.Fatal(err)
		}
		if n := strings.Count(string(b), "\n"); n > 500 {
			t.Errorf("%s has %d lines, at most 500 are allowed: find a part with a name of its own", s.file, n)
		}
	}
}
