// Package helm renders charts by running the user's helm binary; Helm is not linked in.
//
// Charts and their values are untrusted, so Helm runs on a copy of the chart, with no plugins, no cluster access and an
// empty environment. Helm needs no network either: this package downloads charts itself, which lets it check the host
// of every request.
package helm

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/Masterminds/semver/v3"
)

// Resource limits for a single run of Helm.
const (
	runTimeout = time.Minute
	maxMemory  = 1 << 30
	maxBytes   = 64 << 20 // limits Helm's output, and the size of a chart or an index
)

// maxRenderedBytes limits the combined output of all runs, because it is kept in memory.
const maxRenderedBytes = 256 << 20

// apiVersions is passed to charts that check .Capabilities.APIVersions. Helm's built-in list has no kinds and no CRDs.
const apiVersions = "networking.k8s.io/v1/Ingress,networking.k8s.io/v1/IngressClass," +
	"networking.k8s.io/v1/NetworkPolicy,apps/v1/Deployment,batch/v1/CronJob," +
	"policy/v1/PodDisruptionBudget,autoscaling/v2/HorizontalPodAutoscaler," +
	"gateway.networking.k8s.io/v1,gateway.networking.k8s.io/v1/Gateway,gateway.networking.k8s.io/v1/HTTPRoute," +
	"gateway.networking.k8s.io/v1/GRPCRoute,cert-manager.io/v1,cert-manager.io/v1/Certificate," +
	"monitoring.coreos.com/v1,monitoring.coreos.com/v1/ServiceMonitor,monitoring.coreos.com/v1/PodMonitor," +
	"monitoring.coreos.com/v1/PrometheusRule"

// Renderer runs Helm. Its methods may be called from several goroutines.
type Renderer struct {
	ctx         context.Context
	binary      string
	kubeVersion string
	store       *store
	// semaphore that limits concurrent runs
	runSemaphore  chan struct{}
	timeout       time.Duration
	outputs       memo[[]byte]
	renderedBytes atomic.Int64
}

// NewRenderer returns a Renderer that uses the helm binary on the PATH. kubeVersion is the default Kubernetes version
// that charts see. Charts may be downloaded only from hosts; see AnyHost. Each download is logged to progress.
func NewRenderer(ctx context.Context, kubeVersion string, hosts []string, progress io.Writer) (*Renderer, error) {
	binary, err := exec.LookPath("helm")
	if err != nil {
		return nil, fmt.Errorf("--helm needs Helm 3.16 or later: %w", err)
	}

	r := &Renderer{
		ctx:          ctx,
		binary:       binary,
		kubeVersion:  kubeVersion,
		runSemaphore: make(chan struct{}, min(runtime.GOMAXPROCS(0), 4)),
		timeout:      runTimeout,
	}
	if r.store, err = newStore(ctx, hosts, progress); err != nil {
		return nil, err
	}

	out, err := r.runHelm(nil, func(string) ([]string, error) {
		return []string{"version", "--template={{.Version}}"}, nil
	})
	if err != nil {
		return nil, fmt.Errorf("run %s with an empty environment: %w; if that is the shim of a version manager, put the "+
			"folder of the real program first on the PATH", binary, err)
	}

	version, err := semver.NewVersion(string(bytes.TrimSpace(out)))
	if err != nil || version.LessThan(semver.New(3, 16, 0, "", "")) {
		return nil, fmt.Errorf("--helm needs Helm 3.16 or later, which can skip the schemas of charts; %s is %.40q", binary,
			out)
	}
	return r, nil
}

// releaseError is an error in the release itself, such as a failure reported by Helm, as opposed to a download error or
// an exceeded limit.
type releaseError string

func (r releaseError) Error() string { return string(r) }

// runTemplate runs `helm template`. Identical releases are rendered only once. To prevent flag injection, text from the
// repository appears only inside a flag's value or after "--".
func (r *Renderer) runTemplate(rel Release, values []byte) ([]byte, error) {
	args := []string{"template", "--values=-", "--skip-schema-validation", "--namespace=" + rel.Namespace,
		"--kube-version=" + cmp.Or(rel.KubeVersion, r.kubeVersion),
		"--api-versions=" + strings.Join(append([]string{apiVersions}, rel.APIVersions...), ",")}
	for _, s := range rel.Settings {
		args = append(args, s.helmFlag())
	}
	args = append(args, "--", rel.Name)

	key := fmt.Sprintf("%q %#v %s", args, rel.Chart, values)
	return r.outputs.getOrCompute(key, func() ([]byte, error) {
		return r.runHelm(values, func(home string) ([]string, error) {
			if r.renderedBytes.Load() > maxRenderedBytes {
				return nil, errTooLarge // Start replaces it with a clearer error
			}
			chart, err := r.store.stageChart(rel.Chart, filepath.Join(home, "chart"))
			return append(args, chart), err
		})
	})
}

// runHelm runs Helm in a temporary home directory and returns its output. prepare populates that directory and returns
// the command-line arguments.
func (r *Renderer) runHelm(input []byte, prepare func(home string) ([]string, error)) ([]byte, error) {
	r.runSemaphore <- struct{}{}
	defer func() { <-r.runSemaphore }()

	home, err := os.MkdirTemp("", "minato-helm-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(home)

	args, err := prepare(home)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancelCause(r.ctx)
	defer cancel(nil)
	timer := time.AfterFunc(r.timeout, func() { cancel(fmt.Errorf("it takes longer than %v", r.timeout)) })
	defer timer.Stop()

	cmd := exec.CommandContext(ctx, r.binary, args...)
	cmd.Env = []string{"HELM_NO_PLUGINS=1", "HOME=" + home, "TMPDIR=" + home, "TEMP=" + home, "GOMAXPROCS=2"}
	for name := range strings.FieldsSeq("KUBECONFIG HELM_PLUGINS HELM_CONFIG_HOME HELM_CACHE_HOME HELM_DATA_HOME") {
		cmd.Env = append(cmd.Env, name+"="+filepath.Join(home, name))
	}

	stdout := &limitedBuffer{onFull: cancel}
	stderr := &limitedBuffer{onFull: cancel}
	cmd.Dir = home
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stdout = stdout
	cmd.Stderr = stderr
	cmd.WaitDelay = time.Second
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	go watchMemory(ctx, cmd.Process.Pid, cancel)
	err = cmd.Wait()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	// Helm reports a failure on a line that starts with "Error: ". Return that text without the temporary path.
	_, message, hasMessage := strings.Cut("\n"+string(stderr.text), "\nError: ")
	if err != nil && hasMessage {
		message, _, _ = strings.Cut(message, "Use --debug")
		return nil, releaseError(strings.ReplaceAll(message, home, ""))
	}
	return stdout.text, err
}

var errTooLarge = fmt.Errorf("it is larger than %d MiB", maxBytes>>20)

// limitedBuffer is an io.Writer that stores up to maxBytes. Beyond that, it calls onFull and fails.
type limitedBuffer struct {
	text   []byte
	onFull func(error)
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if len(b.text)+len(p) > maxBytes {
		b.onFull(errTooLarge)
		return 0, errTooLarge
	}
	b.text = append(b.text, p...)
	return len(p), nil
}

// memo computes a result once per key and caches it, including errors. The zero value is ready to use.
type memo[T []byte | string | index] struct{ results sync.Map }

func (o *memo[T]) getOrCompute(key string, compute func() (T, error)) (T, error) {
	result, _ := o.results.LoadOrStore(key, sync.OnceValues(compute))
	return result.(func() (T, error))()
}
