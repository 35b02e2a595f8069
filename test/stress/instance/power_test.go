//go:build linux

package instance

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"minato/test/kit/poll"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

var cuts = flag.Int("cuts", 100, "how often the power is cut")

// moment is what the machine does when the power is cut.
type moment struct {
	name  string
	fresh bool                                    // it begins with an empty disk
	do    func(p *powerTest, ctx context.Context) // returns when it is done, has failed, or ctx has ended
	after time.Duration                           // the cut may come this much later than the end of do
}

var moments = []moment{
	{name: "image load", do: (*powerTest).loadImage, after: time.Second},
	{name: "first start", fresh: true, do: func(p *powerTest, _ context.Context) { p.Up(upFlags...) }},
	{name: "pod start", do: (*powerTest).startPod, after: time.Second},
	{name: "API writes", do: (*powerTest).writeObjects},
	{name: "image pull", do: (*powerTest).pullImage, after: time.Second},
	{name: "idle", do: func(*powerTest, context.Context) {}, after: 4 * time.Second},
}

var upFlags = []string{"--nodes", "1"}

// powerTest is a machine, and all that its instance has acknowledged.
type powerTest struct {
	*world.Machine
	t        *testing.T
	api      kubernetes.Interface
	registry *registry
	program  []byte
	serial   int

	images  []string          // that were loaded; the last one is the newest
	pods    []string          // that were created
	objects map[string]string // the data of ConfigMaps, by name
}

// TestPowerCuts cuts the power at random moments. After each cut, the instance starts, has everything that it has
// acknowledged, and runs all pods. The program of a pod answers only if the files of its image are whole.
func TestPowerCuts(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Logf("-seed %d", *seed)
	random := rand.New(rand.NewPCG(*seed, 0))
	p := &powerTest{Machine: world.NewMachine(t), t: t, registry: newRegistry(t), program: podProgram(t),
		objects: map[string]string{}}
	took := map[string]time.Duration{"first start": p.restart()}
	for cut := range *cuts {
		m := moments[cut%len(moments)]
		if m.fresh {
			p.Reinstall(t)
			p.images, p.pods, p.objects = nil, nil, map[string]string{}
		}
		ctx, cancel := context.WithCancel(t.Context())
		began, done := time.Now(), make(chan struct{})
		var doing sync.WaitGroup
		doing.Go(func() { m.do(p, ctx); close(done) })
		// The first cut of a kind comes after the end, which tells how long it takes on this machine.
		share := random.Float64()
		var timeout <-chan time.Time
		if usual, known := took[m.name]; known {
			timeout = time.After(time.Duration(share * 1.3 * float64(usual)))
		}
		select {
		case <-done:
			took[m.name] = time.Since(began)
			time.Sleep(time.Duration(share * float64(m.after)))
		case <-timeout:
		}
		at := time.Since(began)
		p.Cut(t)
		cancel()
		doing.Wait()
		t.Logf("cut %d: %v into %s", cut+1, at.Round(time.Millisecond), m.name)
		p.Boot(t)
		p.restart()
	}
}

// restart starts the instance, checks it, and returns how long the start took.
func (p *powerTest) restart() time.Duration {
	t := p.t
	p.registry.serve(t, p.World)
	began := time.Now()
	if r := p.Up(upFlags...); r.Err != nil {
		t.Fatalf("up: %v\n%s", r.Err, r.Output())
	}
	took := time.Since(began)
	p.connect()
	p.checkObjects()
	listed := strings.Fields(p.Verb("image", "list").Stdout)
	for _, image := range p.images {
		if !slices.Contains(listed, image) {
			t.Fatalf("the loaded image %s is lost; there are %q", image, listed)
		}
	}
	if len(p.images) == 0 {
		p.loadImage(t.Context())
	}
	count := len(p.pods)
	if len(p.images) > 0 {
		poll.OK(t, func() error { // the default ServiceAccount comes a moment after the start
			return p.createPod(t.Context(), p.name("pod"), p.images[len(p.images)-1], v1.PullNever)
		})
	}
	if len(p.pods) == count {
		t.Fatal("no image can be loaded")
	}
	for _, pod := range p.pods {
		poll.OK(t, func() error { return p.answers(t.Context(), pod) })
	}
	for ; len(p.pods) > 3; p.pods = p.pods[1:] {
		err := p.api.CoreV1().Pods("default").Delete(t.Context(), p.pods[0], *metav1.NewDeleteOptions(0))
		if err != nil {
			t.Fatal(err)
		}
	}
	return took
}

func (p *powerTest) connect() {
	cfg, err := clientcmd.BuildConfigFromFlags("", p.Kubeconfig())
	if err != nil {
		p.t.Fatal(err)
	}
	cfg.Dial, cfg.QPS, cfg.Timeout = p.Host.DialContext, -1, 30*time.Second
	if p.api, err = kubernetes.NewForConfig(cfg); err != nil {
		p.t.Fatal(err)
	}
}

func (p *powerTest) name(kind string) string {
	p.serial++
	return fmt.Sprintf("%s-%d", kind, p.serial)
}

func (p *powerTest) loadImage(context.Context) {
	ref := "example.test/" + p.name("loaded") + ":1"
	file := filepath.Join(p.t.TempDir(), "image.tar")
	defer os.Remove(file)
	if err := crane.Save(podImage(p.t, p.program, ref), ref, file); err != nil {
		p.t.Error(err)
	}
	if r := p.Verb("image", "load", file); strings.Contains(r.Stdout, "loaded "+ref) {
		p.images = append(p.images, ref)
	}
}

func (p *powerTest) startPod(ctx context.Context) {
	p.runPod(ctx, p.name("pod"), p.images[0], v1.PullNever)
}

func (p *powerTest) pullImage(ctx context.Context) {
	name := p.name("pulled")
	p.runPod(ctx, name, p.registry.put(p.t, name, podImage(p.t, p.program, name)), v1.PullIfNotPresent)
}

func (p *powerTest) runPod(ctx context.Context, name, image string, policy v1.PullPolicy) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if p.createPod(ctx, name, image, policy) != nil {
		return // the cut came first
	}
	for ctx.Err() == nil && p.answers(ctx, name) != nil {
		time.Sleep(50 * time.Millisecond)
	}
}

// createPod creates a pod that serves HTTP if it finds its image and its ConfigMap whole.
func (p *powerTest) createPod(ctx context.Context, name, image string, policy v1.PullPolicy) error {
	ca := v1.LocalObjectReference{Name: "kube-root-ca.crt"}
	_, err := p.api.CoreV1().Pods("default").Create(ctx, &v1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: v1.PodSpec{
			Containers: []v1.Container{{Name: "c", Image: image, ImagePullPolicy: policy,
				VolumeMounts: []v1.VolumeMount{{Name: "ca", MountPath: "/ca"}}}},
			Volumes: []v1.Volume{{Name: "ca",
				VolumeSource: v1.VolumeSource{ConfigMap: &v1.ConfigMapVolumeSource{LocalObjectReference: ca}}}},
		},
	}, metav1.CreateOptions{})
	if err == nil {
		p.pods = append(p.pods, name)
	}
	return err
}

// answers checks that a pod is ready, and asks the pod itself, because its status may be from before the cut.
func (p *powerTest) answers(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	pod, err := p.api.CoreV1().Pods("default").Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	if s := pod.Status.ContainerStatuses; len(s) == 0 || !s[0].Ready {
		return fmt.Errorf("pod %s is not ready: %v", name, s)
	}
	answer, err := p.api.CoreV1().Pods("default").ProxyGet("http", name, "80", "/", nil).DoRaw(ctx)
	if err != nil || string(answer) != name {
		return fmt.Errorf("pod %s answers %q: %v", name, answer, err)
	}
	return nil
}

func (p *powerTest) writeObjects(ctx context.Context) {
	for range 100 {
		name := p.name("object")
		data := strings.Repeat(name, p.serial%7*300+1)
		_, err := p.api.CoreV1().ConfigMaps("default").Create(ctx, &v1.ConfigMap{
			ObjectMeta: metav1.ObjectMeta{Name: name}, Data: map[string]string{"data": data}}, metav1.CreateOptions{})
		if err != nil {
			return // the cut
		}
		p.objects[name] = data
	}
}

func (p *powerTest) checkObjects() {
	list, err := p.api.CoreV1().ConfigMaps("default").List(p.t.Context(), metav1.ListOptions{})
	if err != nil {
		p.t.Fatal(err)
	}
	found := map[string]string{}
	for _, object := range list.Items {
		found[object.Name] = object.Data["data"]
	}
	for name, data := range p.objects {
		if found[name] != data {
			p.t.Fatalf("the acknowledged ConfigMap %s has %d bytes instead of %d", name, len(found[name]), len(data))
		}
	}
}
