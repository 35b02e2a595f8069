//go:build linux

package compare

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"minato/test/kit/fakeapi"
)

// realAPI is the program bench/compare/api in the node's namespace.
type realAPI struct {
	api        *running
	kubeconfig string
	config     *rest.Config
	core       kubernetes.Interface
}

const crdPath = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"

// startAPI runs an API server whose store is in a folder.
func (w *world) startAPI(t *testing.T, store string) *realAPI {
	a := &realAPI{kubeconfig: filepath.Join(t.TempDir(), "kubeconfig")}
	a.api = w.start(t, peer{name: "api", args: func(_, _ string) []string {
		// The API shares the CPUs with the program that is measured, so it trades memory for less work.
		return []string{"env", "GOGC=300", program("api"), "-dir", store, "-kubeconfig", a.kubeconfig}
	}}, fakeapi.New())
	a.api.await(t, "start the API", func() (err error) {
		a.config, err = clientcmd.BuildConfigFromFlags("", a.kubeconfig)
		return err
	})
	a.config.Dial, a.config.QPS, a.config.WarningHandler = w.node.DialContext, -1, rest.NoWarnings{}
	a.core = kubernetes.NewForConfigOrDie(a.config)
	return a
}

// installCRDs installs the files GROUP_RESOURCE.yaml of a folder, and waits until the API serves them in a version.
func (a *realAPI) installCRDs(t *testing.T, dir, version string) {
	files, err := filepath.Glob(dir + "/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("find the CRDs in %s: %v", dir, err)
	}
	api := a.core.Discovery().RESTClient()
	for _, file := range files {
		group, resource, _ := strings.Cut(strings.TrimSuffix(filepath.Base(file), ".yaml"), "_")
		if strings.HasPrefix(resource, "vap_") { // an admission policy
			continue
		}
		crd, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		a.post(t, crdPath, string(crd))
		defer a.api.await(t, "list "+resource, func() error {
			return api.Get().AbsPath("/apis", group, version, resource).Do(t.Context()).Error()
		})
	}
}

// post creates an object from YAML. An unknown field is an error.
func (a *realAPI) post(t *testing.T, path, object string) {
	t.Helper()
	err := a.core.Discovery().RESTClient().Post().AbsPath(path).Param("fieldValidation", "Strict").
		SetHeader("Content-Type", "application/yaml").Body([]byte(object)).Do(t.Context()).Error()
	if err != nil {
		t.Fatalf("create an object in %s: %v", path, err)
	}
}

type creator[T metav1.Object] interface {
	Create(context.Context, T, metav1.CreateOptions) (T, error)
}

func create[T metav1.Object](t *testing.T, client creator[T], object T) {
	t.Helper()
	if _, err := client.Create(t.Context(), object, metav1.CreateOptions{}); err != nil {
		t.Fatalf("create %T %s: %v", object, object.GetName(), err)
	}
}

// await calls try until it succeeds. The pauses are a twentieth of the time so far, which bounds the error of a
// measurement and the load of a long wait.
func (r *running) await(t *testing.T, action string, try func() error) {
	t.Helper()
	for start := time.Now(); ; {
		err := try()
		if err == nil {
			return
		}
		waited := time.Since(start)
		if waited > *limit || waited > 10*time.Second && r.exited() {
			t.Fatalf("%s: after %s: %v\n%s", action, short(waited), err, r.output())
		}
		time.Sleep(min(max(waited/20, 200*time.Microsecond), 200*time.Millisecond))
	}
}

// awaitIdle waits until isIdle is true.
func (r *running) awaitIdle(t *testing.T, period time.Duration) {
	t.Helper()
	clock := r.cpuClock(t)
	r.await(t, "wait until the program is idle", func() error {
		if !clock.isIdle(t, period) {
			return errors.New("it is busy")
		}
		return nil
	})
}

// isIdle waits for a period, and reports whether the processes have used less than a tenth of a CPU in it.
func (c cpuClock) isIdle(t *testing.T, period time.Duration) bool {
	before := c.read(t)
	time.Sleep(period)
	return c.read(t)-before < period/10
}
