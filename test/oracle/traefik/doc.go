// Package traefik records how Traefik routes requests through IngressRoutes, so that `minato explain` can be
// compared with it.
//
//	testdata/cluster.yaml ─► fake Kubernetes API ─► Traefik ─► one backend for each Service port
//	                                                   ▲
//	                           the URLs in testdata/requests.txt
//
// Each line of requests.txt has a URL, the status, and the Services that answered ("-" if none did). To add a request,
// add a line with its URL. To record again, run these commands as root:
//
//	micromamba create -y -p ~/traefik -c conda-forge traefik
//	go test -c -o ~/record ./test/oracle/traefik
//	cd test/oracle/traefik
//	unshare -n sh -c 'ip link set lo up && ~/record -test.run Record -original ~/traefik/bin/traefik'
//
// dropped.yaml and dropped.txt work in the same way. They show which routes Traefik drops, for `explain --all`.
//
// protection.txt records how the Middlewares in protection-traefik.yaml answer. minato's proxy must answer in the same
// way with the ConfigMaps in protection-minato.yaml; protection_test.go lists the differences.
//
// With -test.v, the test prints Traefik's log, which says why a route was dropped.
package traefik
