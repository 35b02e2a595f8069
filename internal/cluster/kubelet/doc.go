// Package kubelet runs the pods that the API assigns to one node, over CRI.
//
// Each pod has a worker: a goroutine that compares the pod in the API with its containers in the runtime (plan, a pure
// function), carries out the difference and reports the status. A worker syncs its pod when the API, the runtime, a
// probe or a timer has something new. The rules, texts and names are upstream's; where upstream has them as functions
// these are called.
//
// It has no globals: a process may run one kubelet per virtual node, all on one runtime. It knows its containers by
// the label minato.io/node, and adopts those that run already.
//
// It does not schedule, does not remove unused images (images/garbage does), and does not support devices. A pod that
// asks for something unsupported is refused with an Event, never silently started without it: see
// docs/reference/local-cluster.md.
//
// The files, in reading order:
//
//	kubelet.go       Kubelet: makes and runs all the parts below
//	node.go          nodeUpdater: the Node and its Lease; nodestatus.go describes the status
//	workers.go       podWorkers: a worker for each pod
//	desired.go       desiredPod: what a worker has to achieve
//	worker.go        worker: syncs one pod; terminate.go ends it
//	admit.go         admission: may a pod run or grow on this node?
//	plan.go          plan: the differences between a pod and its containers; execute.go carries them out
//	start.go         containerStarter, podStarter: pull, create, start; backoff.go delays restarts
//	pull.go          imagePuller
//	sandbox.go       podConfigGenerator: the configuration of sandboxes; container.go, security.go and hostname.go: of containers
//	sources.go       podSources: Services, ConfigMaps and Secrets for variables and volumes
//	mount.go         podVolumes: keeps the volumes of a pod up to date; refresh.go notices changes
//	stop.go          containerStopper: stop gracefully; accept.go waits for connections that are being opened
//	shutdown.go      Shutdown: stops all pods for `minato down`, without the API
//	hooks.go         hookRunner: postStart and preStop
//	resize.go        podResizer: changes resources of running pods; allocation.go and resources.go compute them
//	status.go        report: the status of a pod; phase.go computes its phase
//	statuswriter.go  statusWriter: writes it to the API
//	runtime.go       nodeRuntime: the runtime as one node sees it; observe.go reads a pod's state
//	exits.go         runtimeWatcher: finds pods whose containers have changed
//	static.go        staticPods: pods from files; mirrorpods.go has their mirror pods
//	disk.go          podDisk: measures and removes what pods take up
//	evictor.go       Evictor: ends pods that use too much of the disk; emptydirusage.go is for a stopped node
//	stats.go         usageStats: CPU and memory for `kubectl top`
//	logrotate.go        rotates logs
//	recorder.go      recorder: Events
//	tokens.go        tokens: ServiceAccount tokens
//	certificates.go  certificates: trust bundles, and the keys of pods
package kubelet
