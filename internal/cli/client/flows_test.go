package client

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"minato/test/kit/podapi"
)

// runFlows runs `minato flows` against an instance with one node.
func runFlows(t *testing.T, args ...string) (stdout, stderr string, err error) {
	instance := http.NewServeMux()
	instance.HandleFunc("/minato/nodes", func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `[{"name":"node1"}]`)
	})
	instance.HandleFunc("/minato/flows", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "connections, l7=%s\n", r.URL.Query().Get("l7"))
	})

	var out, errs strings.Builder
	root := NewRoot(new(Options))
	root.SetOut(&out)
	root.SetErr(&errs)
	root.SetArgs(append([]string{"flows", "--kubeconfig", podapi.New(t, instance).Kubeconfig}, args...))
	err = root.ExecuteContext(t.Context())
	return out.String(), errs.String(), err
}

func TestFlowsPassesL7ToTheInstance(t *testing.T) {
	stdout, stderr, err := runFlows(t, "--l7")
	if err != nil || stdout != "connections, l7=true\n" || stderr != "" {
		t.Errorf("with the flag: %q, %q, %v", stdout, stderr, err)
	}

	stdout, stderr, err = runFlows(t)
	if err != nil || stdout != "connections, l7=\n" || stderr != "" {
		t.Errorf("without the flag: %q, %q, %v", stdout, stderr, err)
	}
}

func TestFlowsRejectsL7WithWatch(t *testing.T) {
	stdout, _, err := runFlows(t, "--l7", "--watch")
	if exit, ok := errors.AsType[*ExitError](err); !ok || exit.Code != ExitUsage || stdout != "" {
		t.Errorf("got %q, %v", stdout, err)
	}
}
