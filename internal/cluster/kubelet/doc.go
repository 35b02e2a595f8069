// Package kubelet runs the pods that the API assigns to one node, over CRI.
//
// Each pod has a worker: a goroutine that compares the pod in the API with its containers in the runtime (planPod, a
// pure function), acts on the differences and reports the status. A worker syncs its pod whenever the API, the runtime,
// a probe or a timer signals a change. Rules, messages and reasons follow the upstream kubelet, whose functions are
// called wherever they are exported.
//
// The package has no global state, so one process can run a kubelet for each virtual node, all on the same runtime. A
// kubelet recognizes its containers by the label minato.io/node, and adopts containers that are already running.
//
// It does not schedule pods, remove unused images (images/imagegc does) or support devices. A pod that asks for an
// unsupported feature is refused with an Event, never silently started without it; see
// docs/reference/local-cluster.md.
//
// The files, in reading order:
//
//	kubelet.go       Kubelet: creates and runs all the components below; config.go has its settings
//	node.go          nodeUpdater: maintains the Node and its Lease; nodestatus.go computes the Node's status
//	workers.go       podWorkers: a worker for each pod
//	desired.go       desiredPod: the desired state that a worker reconciles
//	worker.go        worker: syncs one pod; terminate.go handles its deletion
//	admit.go         admission: decides whether a pod may run or be resized on this node
//	plan.go          planPod: computes the actions that a pod needs; execute.go performs them
//	start.go         containerStarter, podStarter: pull, create and start; backoff.go delays restarts
//	pull.go          imagePuller: pulls images; pullrecords.go remembers who may use a private one
//	sandbox.go       podConfigGenerator: CRI configurations; also container.go, security.go and hostname.go
//	sources.go       podDataSources: Services, ConfigMaps and Secrets for environment variables and volumes
//	mount.go         podVolumes: keeps the volumes of a pod up to date; refresh.go watches for changes
//	stop.go          containerStopper: graceful stop; accept.go waits for pending connections
//	shutdown.go      Shutdown: stops all pods for `minato down`, without the API
//	hooks.go         hookRunner: postStart and preStop hooks
//	resize.go        podResizer: in-place resize; allocation.go and resources.go compute the resources
//	status.go        podStatusBuilder: computes the status of a pod; phase.go computes its phase
//	statuswriter.go  statusWriter: writes pod statuses to the API
//	runtime.go       nodeRuntime: the runtime as one node sees it; observe.go reads a pod's state
//	exits.go         runtimeWatcher: finds pods whose containers have changed
//	static.go        staticPods: pods defined by files; mirrorpods.go tracks their mirror pods
//	disk.go          podDisk: measures and frees the disk space of pods
//	evictor.go       Evictor: evicts pods that use too much disk space; emptydirusage.go measures a stopped node
//	stats.go         usageStats: CPU and memory usage for `kubectl top`
//	logrotate.go     rotates container logs
//	recorder.go      recorder: records Events
//	tokens.go        tokenCache: ServiceAccount tokens
//	certificates.go  certificates: trust bundles and pod certificates
package kubelet
