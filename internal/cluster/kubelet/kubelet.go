//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	informers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/kubernetes/pkg/kubelet/network/dns"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"

	"minato/internal/cluster/kubelet/cgroup"
	"minato/internal/cluster/kubelet/probe"
	"minato/internal/cluster/kubelet/server"
	"minato/internal/cluster/kubelet/usage"
	"minato/internal/cluster/kubelet/volumes"
	"minato/internal/model"
	"minato/internal/sys/idmap"
	"minato/internal/sys/wake"
)

// Port is the port that every kubelet serves on.
const Port = model.KubeletPort

// Kubelet runs the pods of one node.
type Kubelet struct {
	cfg            Config
	recorder       *recorder
	node           *nodeUpdater
	pods           *podWorkers
	mirrors        *mirrorPods
	staticPods     *staticPods
	usage          *usageStats
	runtimeWatcher *runtimeWatcher
}

// New returns a kubelet for cfg. It validates the configuration but does not connect to anything.
func New(cfg Config) (*Kubelet, error) {
	if err := cfg.validateAndSetDefaults(); err != nil {
		return nil, fmt.Errorf("kubelet: %w", err)
	}

	capacity, err := machineCapacity()
	if err != nil {
		return nil, fmt.Errorf("kubelet: read the capacity of the machine: %w", err)
	}

	admission, err := newAdmission(context.Background(), cfg.Evictor)
	if err != nil {
		return nil, fmt.Errorf("kubelet: %w", err)
	}

	meter, err := cgroup.NewMeter()
	if err != nil {
		cfg.Log.Warn("cannot read cgroup usage; `kubectl top` will be empty", "error", err)
	}

	startedAt := time.Now()
	recorder := newRecorder(cfg.NodeName)
	mirrors := newMirrorPods()
	runtime := &nodeRuntime{
		RuntimeService: cfg.Runtime,
		node:           cfg.NodeName,
		logsDir:        cfg.PodLogsDir,
		cgroupRoot:     cfg.CgroupRoot,
	}
	node := newNodeUpdater(cfg, capacity, recorder)

	// A static pod has to wait until an older pod of the same name is gone. So wake staticPods.run, through
	// mirrors.changed, whenever a worker exits.
	pods := &podWorkers{onWorkerExit: mirrors.changed.Notify, workers: make(map[types.UID]*worker)}
	admission.getNode = node.getNode
	admission.admittedPods = pods.admittedPods

	pods.deps = newWorkerDeps(cfg, runtime, capacity, recorder, startedAt)
	pods.deps.admission = admission
	pods.deps.mirrors = mirrors
	pods.deps.shuttingDown = &node.shuttingDown
	pods.deps.cgroupOps = &cgroupOps{setLimits: cgroup.SetLimits, getLimits: cgroup.GetLimits, readUsage: meter.Read}
	pods.deps.probeMonitor.OnChange = func(pod *v1.Pod) { pods.triggerSync(pod.UID) }

	return &Kubelet{
		cfg:        cfg,
		recorder:   recorder,
		node:       node,
		pods:       pods,
		mirrors:    mirrors,
		staticPods: newStaticPods(cfg, node, pods, mirrors, recorder),
		usage: &usageStats{
			pods:             pods,
			runtime:          runtime,
			node:             cfg.NodeName,
			nodeMemory:       capacity.Memory().Value(),
			stateDir:         cfg.StateDir,
			startedAt:        startedAt,
			podSampler:       usage.Sampler{Read: meter.Read},
			containerSampler: usage.Sampler{Read: meter.Read},
		},
		runtimeWatcher: &runtimeWatcher{
			runtime:      runtime,
			watchExits:   cfg.WatchExits,
			onPodChanged: pods.triggerSync,
			log:          cfg.Log,
			exited:       wake.New(),
		},
	}, nil
}

// newWorkerDeps creates the components that all pod workers share.
func newWorkerDeps(cfg Config, runtime *nodeRuntime, capacity v1.ResourceList, recorder *recorder,
	startedAt time.Time) *workerDeps {
	memory := *capacity.Memory()
	tokens := newTokenCache(cfg.Client)
	certificates := newCertificates(cfg.Client, cfg.NodeName, recorder)
	volumes := volumes.Volumes{
		Dir:            podsDir(cfg.StateDir),
		RequestToken:   tokens.getToken,
		NodeMemory:     memory,
		Client:         cfg.Client,
		ProvisionedDir: cfg.VolumeDir,
		Certificates:   certificates,
	}

	monitor := &probe.Monitor{
		Prober: probe.Prober{Dial: cfg.Netns.DialContext, Exec: runtime.execInContainer},
		RecordEvent: func(c probe.Container, kind, reason, message string) {
			recorder.containerEvent(c.Pod, c.Spec, kind, reason, message)
		},
	}

	hooks := &hookRunner{
		runtime:  runtime,
		dial:     cfg.Netns.DialContext,
		nodeIP:   cfg.Addresses[0].String(),
		recorder: recorder,
	}
	stopper := &containerStopper{
		runtime:             runtime,
		probeMonitor:        monitor,
		hooks:               hooks,
		recorder:            recorder,
		log:                 cfg.Log,
		kubeletStartedAt:    startedAt,
		waitPodWithdrawn:    cfg.WaitPodWithdrawn,
		waitDataplaneSynced: cfg.WaitDataplaneSynced,
	}

	images := newImagePuller(cfg.Client, cfg.Images, recorder, cfg.Log)
	images.registries = cfg.Registries
	images.records = pullRecords{dir: cfg.PullRecordsDir, images: cfg.Images}

	upstreamDNS := dns.NewConfigurer(recorder, recorder.node, toNetIPs(cfg.Addresses), toNetIPs(cfg.ClusterDNS),
		cfg.ClusterDomain, cfg.HostResolvConf)
	configs := &podConfigGenerator{
		client:        cfg.Client,
		runtime:       runtime,
		images:        images,
		volumes:       volumes,
		clusterDomain: cfg.ClusterDomain,
		seccompDir:    cfg.SeccompDir,
		nodeIsHost:    cfg.Netns.IsHost(),
		nodeMemory:    memory.Value(),
		mappedIDs:     mappedIDs{users: idmap.Read(idmap.UIDMapFile), groups: idmap.Read(idmap.GIDMapFile)},
		dns: podDNSConfigurer{
			upstream:         upstreamDNS,
			resolvedConfPath: systemdResolvConf,
			clusterDNS:       cfg.ClusterDNS,
			nodeAddrs:        cfg.Addresses,
			nodeIsHost:       cfg.Netns.IsHost(),
			isUnsafeDomain:   cfg.IsUnsafeSearchDomain,
		},
		sources: &podDataSources{
			client:         cfg.Client,
			services:       cfg.Services,
			servicesSynced: cfg.ServicesSynced,
			capacity:       capacity,
			addresses:      cfg.Addresses,
		},
	}

	return &workerDeps{
		client:          cfg.Client,
		runtime:         runtime,
		disk:            podDisk{runtime, volumes},
		volumes:         volumes,
		tokens:          tokens,
		configGenerator: configs,
		stopper:         stopper,
		probeMonitor:    monitor,
		recorder:        recorder,
		log:             cfg.Log,
		hostIPs:         cfg.Addresses,
		starter:         &containerStarter{runtime, images, configs, hooks, stopper, recorder, cfg.Log},
		statusWriter:    newStatusWriter(cfg.Client, cfg.Log),
		certificates:    certificates,
	}
}

func toNetIPs(addrs []netip.Addr) (ips []net.IP) {
	for _, a := range addrs {
		ips = append(ips, a.AsSlice())
	}
	return ips
}

// Registered returns a channel that is closed when this process has first written the status of the Node. Until then
// the Node has the status of an earlier process.
func (k *Kubelet) Registered() <-chan struct{} { return k.node.registered }

// SetShuttingDown sets or clears the node's shutting-down state. In this state the node and its pods keep running but
// are reported as not ready, so that they get no new connections. The API is updated asynchronously.
func (k *Kubelet) SetShuttingDown(shuttingDown bool) {
	k.node.shuttingDown.Store(shuttingDown)
	k.node.needsSync.Notify()
	for _, w := range k.pods.listWorkers() {
		w.desired.changed.Notify()
	}
}

// NotifyImagesLoaded immediately retries containers that are waiting for one of the given fully qualified images.
// Otherwise, a user who has just loaded an image would wait up to five minutes for the back-off to expire. It is safe
// for concurrent use.
func (k *Kubelet) NotifyImagesLoaded(refs []string) {
	for _, w := range k.pods.listWorkers() {
		w.desired.notifyImagesLoaded(refs)
	}
}

// Run registers the node and runs its pods until ctx is done, adopting pods that are already running. On exit it
// finishes the operations in progress and leaves the containers running. It keeps retrying while the API or the runtime
// is down, and returns an error only if it cannot open its port.
func (k *Kubelet) Run(ctx context.Context) error {
	address := net.JoinHostPort(k.cfg.Addresses[0].String(), strconv.Itoa(Port))
	listener, err := k.cfg.Listen(ctx, address)
	if err != nil {
		return fmt.Errorf("kubelet of %s: %w", k.cfg.NodeName, err)
	}

	stopRecorder := k.recorder.start(ctx, k.cfg.Client)
	defer stopRecorder()

	loops := []func(context.Context){
		func(ctx context.Context) { k.serveHTTPS(ctx, listener) },
		k.node.run,
		k.node.watchReadyCondition,
		k.watchPods,
		k.staticPods.run,
		k.runtimeWatcher.run,
		k.pods.deps.statusWriter.run,
		k.usage.run,
		k.rotateLogs,
		k.refreshVolumes,
		k.registerWithEvictor,
		k.runStartChecks,
	}
	var wg sync.WaitGroup
	for _, run := range loops {
		wg.Go(func() { run(ctx) })
	}

	wg.Wait()
	// The loops have returned, so no new worker starts. Wait for the workers, then stop the services that they use.
	k.pods.goroutines.Wait()
	k.pods.deps.probeMonitor.Stop()
	k.pods.deps.certificates.stop()
	return nil
}

// serveHTTPS answers requests of the API server for logs, exec, attach and port-forward.
func (k *Kubelet) serveHTTPS(ctx context.Context, listener net.Listener) {
	// The server exposes the log directory, so it has to exist before the first pod does.
	if err := os.MkdirAll(k.cfg.PodLogsDir, 0o755); err != nil {
		k.cfg.Log.Error("cannot create the folder for pod logs", "error", err)
	}

	pods := struct {
		*podWorkers
		*usageStats
	}{k.pods, k.usage}

	s := server.Server{
		Pods:     pods,
		Runtime:  k.cfg.Runtime,
		LogDir:   k.cfg.PodLogsDir,
		NodeName: k.cfg.NodeName,
		Client:   k.cfg.Client,
		Log:      k.cfg.Log,
	}

	err := s.Serve(ctx, listener, k.cfg.ServingCert, k.cfg.ClientCA)
	if err != nil {
		k.cfg.Log.Error("the kubelet's HTTPS server failed", "error", err)
	}
}

// watchPods passes the node's pods from the API to their workers until ctx is done. After the initial sync it also
// starts the removal of pods that only the runtime still has.
func (k *Kubelet) watchPods(ctx context.Context) {
	informer := informers.NewFilteredPodInformer(k.cfg.Client, v1.NamespaceAll, 0, nil, func(o *metav1.ListOptions) {
		o.FieldSelector = "spec.nodeName=" + k.cfg.NodeName
	})

	registration, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: func(o any) { k.onPodUpdated(ctx, o.(*v1.Pod)) },
		UpdateFunc: func(oldObj, newObj any) {
			oldPod, newPod := oldObj.(*v1.Pod), newObj.(*v1.Pod)
			if oldPod.UID != newPod.UID { // the watch missed that the pod was deleted and recreated
				k.onPodDeleted(oldPod)
			}
			k.onPodUpdated(ctx, newPod)
		},
		DeleteFunc: func(o any) {
			if unknown, ok := o.(cache.DeletedFinalStateUnknown); ok {
				o = unknown.Obj
			}
			k.onPodDeleted(o.(*v1.Pod))
		},
	})
	if err != nil { // only happens if the informer is stopped
		k.cfg.Log.Error("cannot watch pods", "error", err)
		return
	}

	var watching sync.WaitGroup
	defer watching.Wait()

	watching.Go(func() { informer.RunWithContext(ctx) })
	if cache.WaitForCacheSync(ctx.Done(), registration.HasSynced) {
		close(k.mirrors.synced) // lets staticPods.run start the static pods

		// removeOrphans deletes every pod that has no worker, so wait until the static pods have their workers too.
		select {
		case <-k.staticPods.firstSyncDone:
			k.pods.removeOrphans(ctx)
		case <-ctx.Done():
		}
	}
}

// onPodUpdated passes a new or changed pod to its worker. Mirror pods have no worker and are only recorded.
func (k *Kubelet) onPodUpdated(ctx context.Context, pod *v1.Pod) {
	if kubetypes.IsMirrorPod(pod) {
		k.mirrors.set(pod)
		return
	}
	k.pods.updatePod(ctx, identityOfPod(pod), pod)
}

func (k *Kubelet) onPodDeleted(pod *v1.Pod) {
	if kubetypes.IsMirrorPod(pod) {
		k.mirrors.remove(pod)
		return
	}
	k.pods.markDeleted(pod.UID)
}

func (k *Kubelet) rotateLogs(ctx context.Context) {
	rotateLogs(ctx, k.pods.deps.runtime, k.cfg.Log)
}

// refreshVolumes updates volumes as soon as a ConfigMap or Secret in them changes.
func (k *Kubelet) refreshVolumes(ctx context.Context) {
	if err := watchConfigMapsAndSecrets(ctx, k.cfg.ConfigMaps, k.cfg.Secrets, k.pods.notifyObjectChanged); err != nil {
		k.cfg.Log.Error("watching ConfigMaps and Secrets failed; volumes refresh every 30 s", "error", err)
	}
}

// registerWithEvictor waits until the Node is registered, and then lets the Evictor evict its pods.
func (k *Kubelet) registerWithEvictor(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-k.node.registered:
		k.cfg.Evictor.addNode(evictorNode{k.pods, k.pods.deps.disk, k.recorder})
	}
}

// RemoveStateDir removes the StateDir of a stopped kubelet that has no running containers. Unlike os.RemoveAll, it
// unmounts the pods' volumes first.
func RemoveStateDir(stateDir string) error {
	v := volumes.Volumes{Dir: podsDir(stateDir)}
	pods, err := os.ReadDir(v.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	for _, pod := range pods {
		if err := v.RemovePodDir(types.UID(pod.Name())); err != nil {
			return fmt.Errorf("remove the volumes of pod %s: %w", pod.Name(), err)
		}
	}
	return os.RemoveAll(stateDir)
}

func podsDir(stateDir string) string { return filepath.Join(stateDir, "pods") }
