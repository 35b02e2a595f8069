package client

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// execute runs a command line as minato does, and returns its output and its error.
func execute(args ...string) (string, error) { return executeRoot(NewRoot(&Options{}), args...) }

func executeRoot(root *cobra.Command, args ...string) (string, error) {
	var out bytes.Buffer
	root.SetOut(&out)
	root.SetErr(&out)
	root.SetArgs(args)
	err := root.ExecuteContext(context.Background())
	return out.String(), err
}

func TestAPluginOfKubectlExplainsTheClusterOfItsContext(t *testing.T) {
	file := filepath.Join(t.TempDir(), "config")
	t.Setenv("KUBECONFIG", file)
	const own = "minato-not-there" // the context of the instance, which does not run
	for _, tt := range []struct {
		program, context string
		named, cluster   bool
	}{
		{"minato", "production", false, false},
		{"link", "", false, false},
		{"link", own, false, false},
		{"link", "production", false, true},
		{"link", "production", true, false},
		{"kubectl-minato", "", false, true},
		{"kubectl-minato", own, false, true},
		{"kubectl-minato", "production", false, true},
		{"kubectl-minato", "production", true, false},
	} {
		text := "apiVersion: v1\nkind: Config\ncurrent-context: \"" + tt.context + "\"\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		o := &Options{Name: "not-there", NameGiven: func() bool { return tt.named }, isPluginBinary: tt.program == pluginName}
		c, target := &cobra.Command{}, Target{}
		o.AddTargetFlags(c, &target, "ask")
		if tt.program != "minato" {
			usePluginNameInHelp(c)
		}
		if got := target.IsCluster(); got != tt.cluster {
			t.Errorf("%+v: asks a cluster: %t", tt, got)
		}
		if target.Context = "other"; !target.IsCluster() {
			t.Errorf("%+v: --context is ignored", tt)
		}
	}
}

func TestBothProgramsPrintTheirVersionForTheFlagAndTheCommand(t *testing.T) {
	for _, word := range []string{"--version", "version"} {
		out, err := executeRoot(newPluginRoot(), word)
		if want := "kubectl-minato 0.7.0+dev (" + runtime.Version() + ")\n"; err != nil || out != want {
			t.Errorf("kubectl-minato %s: %q, %v; want %q", word, out, err, want)
		}
		if out, err := execute(word); err != nil || !strings.HasPrefix(out, "minato 0.7.0+dev (Kubernetes v1.") {
			t.Errorf("minato %s: %q, %v", word, out, err)
		}
	}
}

func TestTheClientSaysHowToChooseAClusterIfKubectlHasNone(t *testing.T) {
	t.Setenv("KUBECONFIG", filepath.Join(t.TempDir(), "missing"))
	t.Setenv("KUBERNETES_MASTER", "")
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	_, err := executeRoot(newPluginRoot(), "migrate", "ingress")
	if err == nil || !strings.HasPrefix(err.Error(), "kubectl has no current context; choose a cluster with") {
		t.Errorf("got %v", err)
	}
}

func TestTheClientCompletesItsOwnName(t *testing.T) {
	if out, err := executeRoot(newPluginRoot(), "completion", "zsh"); !strings.HasPrefix(out, "#compdef kubectl-minato\n") {
		t.Errorf("%v, %.40q", err, out)
	}
}
