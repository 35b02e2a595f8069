package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"minato/internal/run/instance"
)

func TestUpEndsWithTheContextAndANextStep(t *testing.T) {
	got := nextSteps(instance.Instance{Name: "lab"}, instance.Config{Kubeconfig: "/home/a/.kube/config"})
	want := `the current context in /home/a/.kube/config is now "minato-lab"` + "\n" +
		"next, try `minato kubectl --name lab get nodes` or `minato tutorial --name lab`"
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestDownEndsWithHowToStartAgain(t *testing.T) {
	dir := t.TempDir()
	inst := instance.Instance{Name: "lab", StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run")}
	if got := stoppedMessage(inst); !strings.HasPrefix(got, "instance lab does not exist") {
		t.Errorf("without state: %s", got)
	}

	if err := inst.MakeDirs(); err != nil {
		t.Fatal(err)
	}
	if err := inst.SaveConfig(instance.Config{}); err != nil {
		t.Fatal(err)
	}
	want := "start it again with `sudo minato up --name lab --state-dir " + inst.StateDir + "`"
	if got := stoppedMessage(inst); !strings.HasSuffix(got, want) {
		t.Errorf("with state: %s", got)
	}
}
