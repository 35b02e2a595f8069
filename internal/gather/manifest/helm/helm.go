// Package helm renders charts with the user's own program helm, which it does not link.
//
// Charts and their values are untrusted. So Helm gets a copy of a chart, no plugin, no cluster and an empty
// environment. It needs no network either: this package downloads charts itself, and so can check the host of every
// request.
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

// The limits of one run of Helm.
const (
	runTimeout = time.Minute
	maxMemory  = 1 << 30
	maxBytes   = 64 << 20 // of its output, and also of a chart or an index
)

// maxRenderedBytes limits the output of all runs, which stays in memory.
const maxRenderedBytes = 256 << 20

// apiVersions describes the cluster to charts that ask. Helm itself lists no kinds and no CRDs.
const apiVersions = "networking.k8s.io/v1/Ingress,networking.k8s.io/v1/IngressClass," +
	"networking.k8s.io/v1/NetworkPolicy,apps/v1/Deployment,batch/v1/CronJob," +
	"policy/v1/PodDisruptionBudget,autoscaling/v2/HorizontalPodAutoscaler," +
	"gateway.networking.k8s.io/v1,gateway.networking.k8s.io/v1/Gateway,gateway.networking.k8s.io/v1/HTTPRoute," +
	"gateway.networking.k8s.io/v1/GRPCRoute,cert-manager.io/v1,cert-manager.io/v1/Certificate," +
	"monitoring.coreos.com/v1,monitoring.coreos.com/v1/ServiceMonitor,monitoring.coreos.com/v1/PodMonitor," +
	"monitoring.coreos.com/v1/PrometheusRule"

// Renderer runs Helm. Its methods may be called from several goroutines.
type Renderer struct {
	ctx           context.Context
	binary        string
	kubeVersion   string
	store         *store
	slots         chan struct{}
	timeout       time.Duration
	outputs       memo[[]byte]
	renderedBytes atomic.Int64 // bytes
}

// NewRenderer finds Helm. Charts see kubeVersion, unless their release has its own. They may be downloaded from hosts;
// see AnyHost. progress gets a line for each download.
func NewRenderer(ctx context.Context, kubeVersion string, hosts []string, progress io.Writer) (*Renderer, error) {
	binary, err := exec.LookPath("helm")
	if err != nil {
		return nil, fmt.Errorf("--helm needs Helm 3.16 or later: %w", err)
	}

	r := &Renderer{
		ctx:         ctx,
		binary:      binary,
		kubeVersion: kubeVersion,
		slots:       make(chan struct{}, min(runtime.GOMAXPROCS(0), 4)),
		timeout:     runTimeout,
	}
	if r.store, err = newStore(ctx, hosts, progress); err != nil {
		return nil, err
	}

	out, err := r.runHelm(nil, func(string) ([]string, error) { return []string{"version", "--template={{.Version}}"}, nil })
	if err != nil {
		return nil, fmt.Errorf("run %s with an empty environment: %w; if that is the shim of a version manager, put the "+
			"folder of the real program first on the PATH", binary, err)
	}
	if v, err := semver.NewVersion(string(bytes.TrimSpace(out))); err != nil || v.LessThan(semver.New(3, 16, 0, "", "")) {
		return nil, fmt.Errorf("--helm needs Helm 3.16 or later, which can skip the schemas of charts; %s is %.40q", binary,
			out)
	}
	return r, nil
}

// releaseError is Helm's own message, or another mistake in a release.
type releaseError string

func (r releaseError) Error() string { return string(r) }

// runTemplate runs `helm template`, once for all releases that are the same. No text of a repository is an argument of
// its own before "--".
func (r *Renderer) runTemplate(rel Release, values []byte) ([]byte, error) {
	args := []string{"template", "--values=-", "--skip-schema-validation", "--namespace=" + rel.Namespace,
		"--kube-version=" + cmp.Or(rel.KubeVersion, r.kubeVersion),
		"--api-versions=" + strings.Join(append([]string{apiVersions}, rel.APIVersions...), ",")}
	for _, s := range rel.Settings {
		args = append(args, s.helmFlag())
	}

	args = append(args, "--", rel.Name)
	return r.outputs.do(fmt.Sprintf("%q %#v %s", args, rel.Chart, values), func() ([]byte, error) {
		return r.runHelm(values, func(home string) ([]string, error) {
			if r.renderedBytes.Load() > maxRenderedBytes {
				return nil, errTooLarge // Start has the better words
			}
			chart, err := r.store.stageChart(rel.Chart, filepath.Join(home, "chart"))
			return append(args, chart), err
		})
	})
}

// runHelm runs Helm in a new folder, for which prepare returns the arguments.
func (r *Renderer) runHelm(input []byte, prepare func(home string) ([]string, error)) ([]byte, error) {
	r.slots <- struct{}{}
	defer func() { <-r.slots }()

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
	defer time.AfterFunc(r.timeout, func() { cancel(fmt.Errorf("it takes longer than %v", r.timeout)) }).Stop()

	cmd := exec.CommandContext(ctx, r.binary, args...)
	cmd.Env = []string{"HELM_NO_PLUGINS=1", "HOME=" + home, "TMPDIR=" + home, "TEMP=" + home, "GOMAXPROCS=2"}
	for name := range strings.FieldsSeq("KUBECONFIG HELM_PLUGINS HELM_CONFIG_HOME HELM_CACHE_HOME HELM_DATA_HOME") {
		cmd.Env = append(cmd.Env, name+"="+filepath.Join(home, name))
	}

	stdout, stderr := &limitedBuffer{onFull: cancel}, &limitedBuffer{onFull: cancel}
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
	switch _, message, refused := strings.Cut("\n"+string(stderr.text), "\nError: "); {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil && refused:
		message, _, _ = strings.Cut(message, "Use --debug")
		return nil, releaseError(strings.ReplaceAll(message, home, ""))
	}
	return stdout.text, err
}

var errTooLarge = fmt.Errorf("it is larger than %d MiB", maxBytes>>20)

// limitedBuffer collects up to maxBytes.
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

// memo remembers a result for each key. Its zero value is ready.
type memo[T []byte | string | index] struct{ results sync.Map }

func (o *memo[T]) do(key string, compute func() (T, error)) (T, error) {
	result, _ := o.results.LoadOrStore(key, sync.OnceValues(compute))
	return result.(func() (T, error))()
}
