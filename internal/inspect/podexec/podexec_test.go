package podexec

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"k8s.io/client-go/kubernetes"

	"minato/internal/source/kube"
	"minato/test/kit/podapi"
)

// The API refuses WebSockets, so each command also needs the fallback to SPDY.
func TestOutputIsCutAndAnErrorHasTheCommandsMessage(t *testing.T) {
	api := podapi.New(t, http.NotFoundHandler())
	api.Add(podapi.Pod("agent", "shop", "web", "node1"), func(argv []string, in io.Reader, out, errs io.Writer) int {
		input, _ := io.ReadAll(in)
		if argv[0] != "cat" {
			fmt.Fprintln(errs, "not found")
			return 127
		}
		_, _ = out.Write(input)
		return 0
	})
	config, err := kube.UserConfig(api.Kubeconfig, "")
	if err != nil {
		t.Fatal(err)
	}
	c := Command{API: kubernetes.NewForConfigOrDie(config), REST: config, Namespace: "shop", Pod: "web",
		Argv: []string{"cat"}}
	if out, err := c.Output(t.Context(), []byte("hello world"), 5); out != "hello" || err != nil {
		t.Errorf("cat: %q, %v", out, err)
	}
	c.Argv = []string{"dog"}
	if _, err := c.Output(t.Context(), []byte{}, 100); !strings.HasSuffix(fmt.Sprint(err), "exit code 127: not found") {
		t.Errorf("a missing program: %v", err)
	}
}
