# minato: every target says what it does; `make` alone lists them.
SHELL := /bin/bash
# One set of flags for everything, so that builds and tests share what is compiled. The race detector needs cgo.
# The programs are stripped, so compiling debug information would be wasted time.
export GOFLAGS := -buildvcs=false -gcflags=all=-dwarf=false
export CGO_ENABLED := 0
export PATH := $(CURDIR)/.cache/go/bin:$(PATH)
export GOTOOLCHAIN := $(shell scripts/toolchain)
unexport GOROOT
# Only a release has the bare number. Other builds add their commit after a "+", which no image tag may contain.
NUMBER := $(file <internal/sys/version/VERSION)
ifeq ($(filter release,$(MAKECMDGOALS)),)
VERSION ?= $(NUMBER)+$(shell git describe --exclude='*' --always --abbrev=8 --dirty 2>/dev/null || echo dev)
TAG := latest
else
VERSION ?= $(NUMBER)
TAG := $(firstword $(subst +, ,$(VERSION)))
endif
LDFLAGS := -s -w -X minato/internal/sys/version.stamp=$(VERSION)
BIN := bin/minato
CNI := internal/cluster/cni/bin/minato-cni
BUILD_CNI = go build -ldflags '$(LDFLAGS)' -o $(CNI) ./cmd/minato-cni
CRDS := internal/cluster/gatewayapi/bundle/data/crds.json.gz
NAME ?= minato
SUDO := $(shell [ "$$(id -u)" = 0 ] || echo sudo)

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^##@ / {printf "\n%s:\n", substr($$0, 5)} /^[a-z0-9-]+:.*## / {printf "  make %-22s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

##@ Run a cluster
.PHONY: setup try up down clean install uninstall

setup: ## install what a fresh Debian or Ubuntu lacks (Go, containerd, runc)
	@scripts/setup

# explain exits with code 3 for a connection that fails, as this one must.
try: ## without root: build only the client, and explain a broken example from its files
	@scripts/setup client
	@$(MAKE) --no-print-directory client
	@(set -x; bin/kubectl-minato explain web:80 -f examples/broken); [ $$? = 3 ]

up: ## build and start a cluster in the background, wait until it is ready
	@why=$$(scripts/privileges) || { echo "cannot start a cluster: $$why"; \
		echo '`make try` needs no privileges: it builds only the client, and explains a broken example'; exit 1; } >&2
	@scripts/setup
	@$(MAKE) --no-print-directory build
	@$(SUDO) $(BIN) up --name $(NAME) --detach
	@scripts/next-steps $(BIN) $(NAME)

down: ## stop the cluster; its state stays
	@[ ! -x $(BIN) ] || $(SUDO) $(BIN) down --name $(NAME)

clean: ## stop the cluster and remove every trace of it and of the build
	@[ ! -x $(BIN) ] || $(SUDO) $(BIN) delete --name $(NAME)
	rm -rf bin $(CNI) $(CRDS)

PREFIX ?= /usr/local
# `sudo make install` takes the program that the user has built, because root has neither the user's Go nor its caches.
install: $(if $(and $(SUDO_USER),$(wildcard $(BIN))),,build) ## install minato, its links for kubectl and a systemd unit (PREFIX=/usr/local, DESTDIR)
	@scripts/install add '$(PREFIX)' '$(DESTDIR)'

uninstall: ## remove what `make install` has installed; clusters and their state stay
	@scripts/install remove '$(PREFIX)' '$(DESTDIR)'

##@ Build
.PHONY: toolchain build crds agent client image container manifests docs docs-serve release

build: $(BIN) ## build bin/minato

$(CNI) $(CRDS) agent client image manifests images test-netns test-helm: | toolchain
oracle oracle-dns oracle-http2 fuzz stress stress-connections stress-ingress bench bench-compare: | toolchain
toolchain:
	@scripts/setup-go

$(CNI): $(wildcard cmd/minato-cni/*.go internal/cluster/cni/plugin/*.go) go.mod
	$(BUILD_CNI)

$(CRDS): $(wildcard internal/cluster/gatewayapi/bundle/*.go internal/cluster/gatewayapi/bundle/pack/*.go) go.mod
	@GOOS= GOARCH= go run ./internal/cluster/gatewayapi/bundle/pack $@

crds: $(CRDS) ## pack the CRDs of the Gateway API, so that a plain `go build` embeds them too

.PHONY: $(BIN)
$(BIN): $(CRDS)
	@$(BUILD_CNI)
	@scripts/build -ldflags '$(LDFLAGS)' -o $@ ./cmd/minato

agent: ## build bin/minato-agent, for a node of an existing cluster
	go build -ldflags '$(LDFLAGS)' -o bin/minato-agent ./cmd/minato-agent

client: ## build bin/kubectl-minato, with the commands that only need an API; also on macOS
	@scripts/build -ldflags '$(LDFLAGS)' -o bin/kubectl-minato ./cmd/kubectl-minato

IMAGE ?= localhost/minato-agent:$(TAG)
image: ## write the container image of minato-agent to bin/minato-agent.tar; PUSH=1 also sends it to its registry (IMAGE=name:tag)
	for arch in amd64 arm64; do \
		GOOS=linux GOARCH=$$arch go build -trimpath -ldflags '$(LDFLAGS)' -o bin/linux-$$arch/minato-agent ./cmd/minato-agent || exit; \
	done
	go run ./deploy/image $(if $(PUSH),-push) $(IMAGE) bin/minato-agent.tar \
		amd64=bin/linux-amd64/minato-agent arm64=bin/linux-arm64/minato-agent

CONTAINER ?= localhost/minato:$(TAG)
ARCH = $(shell go env GOHOSTARCH)
bin/base.tar: scripts/image-base
	@scripts/setup image
	@mkdir -p bin
	scripts/image-base $(ARCH) $@

container: build bin/base.tar ## write the container image of `minato up` to bin/minato-image-linux-ARCH.tar (CONTAINER=name:tag)
	go run ./deploy/image -cluster $(CONTAINER) bin/minato-image.tar $(ARCH)=$(BIN)

manifests: ## write the plain manifests in deploy from the Helm chart
	cd test/integration/chart && go test -count=1 -run ThoseOfTheChart . -update

MKDOCS = scripts/setup docs && PYTHONDONTWRITEBYTECODE=1 MINATO_SITE_NAME='minato $(VERSION)' mkdocs
docs: ## build the manual as a site with search, in bin/site; a broken link fails
	@$(MKDOCS) build --config-file deploy/site/mkdocs.yml

docs-serve: ## show that site at http://127.0.0.1:8000, and rebuild it when a page changes
	@$(MKDOCS) serve --config-file deploy/site/mkdocs.yml

RELEASE_URL ?= https://example.com/minato/$(VERSION)
release: export EXACT_GO = 1
release: export GOTOOLCHAIN := $(shell EXACT_GO=1 scripts/toolchain)
release: | toolchain ## write programs, packages, images, chart, manifests, manual, SBOMs and checksums to bin/release (RELEASE_URL)
	@scripts/setup image
	scripts/release '$(VERSION)' '$(IMAGE)' '$(RELEASE_URL)' '$(CONTAINER)' $(if $(PUSH),-push)

##@ Test
.PHONY: check lint vuln test ci test-all test-race test-netns test-walkthrough test-walkthrough-dual test-walkthrough-ipv6 test-container test-helm images

# With RELEASE, a suite tests the binary, the chart and the image in that directory.
.PHONY: under-test
under-test: $(if $(RELEASE),,build)
	$(if $(RELEASE),install -D '$(RELEASE)/minato-linux-$(ARCH)' $(BIN))
test-cluster conformance conformance-gateway: export MINATO_RELEASE = $(abspath $(RELEASE))

# A suite that is asked for by name fails if it lacks privileges or a program; see test/kit/testenv.
test-%: export CI = true
stress stress-connections stress-ingress stress-instance oracle oracle-ingress conformance conformance-gateway: export CI = true

check: $(CNI) $(CRDS) ## the inner loop: vet, static analysis, unit tests (<= 5 minutes warm)
	go vet ./...
	CGO_ENABLED=1 go test -vet=off -race -short $$(scripts/packages race)
	go test -vet=off -short $$(scripts/packages race plain) $$(scripts/packages kernel | grep /internal/)

lint: $(CNI) $(CRDS) ## static analysis of all modules: go vet, staticcheck, gofmt, go mod tidy, tsc, ESLint, and lines of at most 120 characters
	@scripts/lint

# govulncheck needs over 20 GB to follow the calls in the source, so it reads the programs, with their symbols.
vuln: $(CNI) $(CRDS) ## look for known vulnerabilities in the programs; VULNDB=URL names another database
	go build -o bin/vuln/ ./cmd/...
	@status=0; for program in bin/vuln/*; do echo "== $$program"; \
		go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 $(if $(VULNDB),-db '$(VULNDB)') -mode binary $$program || status=1; \
	done; exit $$status

test: ## the quick tests, also without root; with it, also the README and every kind of Service on real pods
	@scripts/test

ci: ## the rest of CI: lint, race detector, kernel, chart, docs, browser, container, walkthroughs, guest (uses sudo); STEP=name
	@scripts/ci $(STEP)

test-all: ## as root: run every suite that CI leaves out, in parts that can be resumed, and write docs/design/tests.md (a day); PARTS=regex, LIST=1
	@scripts/setup ci
	@go build -o bin/test-all.run ./test/cmd/all && exec bin/test-all.run -parts '$(PARTS)' $(if $(LIST),-list)

test-race: build ## as root: the unit tests in full, the kubelet and `minato up` with the race detector, which `make ci` leaves out
	@scripts/test-race

test-netns: ## the real-kernel tests, in network namespaces of their own
	go test -count=1 ./test/kernel/dataplane/... ./internal/sys/nfnl/... ./internal/dataplane/...

test-walkthrough: build ## the articles, step by step, on real containers; also the long walkthroughs that `make ci` leaves out
	MINATO_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -parallel 3 -timeout 50m ./test/e2e/walkthrough/...

test-walkthrough-dual: build ## the articles again, in instances of both IP families
	MINATO_IP_FAMILY=dual MINATO_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -timeout 60m ./test/e2e/walkthrough/...

test-walkthrough-ipv6: build ## the articles again, in instances without IPv4; what needs it is skipped and says why
	MINATO_IP_FAMILY=ipv6 MINATO_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -timeout 60m ./test/e2e/walkthrough/...

test-container: container ## as root: run the image of `minato up` with runc
	MINATO_CONTAINER=$(CURDIR)/bin/minato-image-linux-$(ARCH).tar go test -count=1 -v ./test/e2e/container

test-helm: ## render charts for `explain --helm` with Helm 3 and 4
	for v in 3 4; do helm=$$(scripts/helm $$v) && MINATO_HELM=$$helm go test -vet=off -count=1 -run Chart \
		./internal/cli/client ./internal/gather/manifest/helm || exit; done

images: ## make the test images from Debian packages
	go run ./test/cmd/images

##@ Test on other systems and releases
.PHONY: test-cluster test-vm test-packages test-apps test-shop test-observers test-installs test-upgrade cross

test-cluster: under-test ## test minato on clusters of kubeadm (needs micromamba); RUN=regex chooses tests; HOLD=1 keeps each cluster until Ctrl+C; RELEASE=bin/release
	@scripts/setup cluster
	@! echo TestKernelWithoutDup | grep -qE '$(RUN)' || scripts/setup vm
	cd test/cluster/kubeadm && GOFLAGS="$(GOFLAGS) -mod=mod" MINATO_BIN=$(CURDIR)/$(BIN) \
		go test -count=1 -v -timeout $(if $(HOLD),0,3h) -run '$(RUN)' . $(if $(HOLD),-args -hold)

test-vm: ## as root: use a release on Debian 12 and 13 and on arm64, in QEMU; RELEASE=bin/release, RUN=regex, SKIP=regex, HOLD=1
	$(if $(RELEASE),,@$(MAKE) --no-print-directory release)
	@scripts/setup vm
	$(if $(RUN),,go run ./test/cmd/prepare -all)
	MINATO_RELEASE=$(abspath $(or $(RELEASE),bin/release)) go test -vet=off -count=1 -v -timeout 0 -run '$(RUN)' \
		-skip '$(SKIP)' ./test/vm/release $(if $(HOLD),-args -hold)

test-packages: $(if $(RELEASE),,build client) ## as root: install from the .deb, a clone and krew in namespaces, and run the README; RELEASE=bin/release
	@scripts/test-setup
	@scripts/test-packages $(RELEASE)

test-apps: build ## as root: use git, rclone, skopeo, psql and other programs of Debian 13 through Ingresses and a Gateway; RUN=regex
	@scripts/setup image
	MINATO_BIN=$(CURDIR)/$(BIN) go test -vet=off -count=1 -v -timeout 30m -run '$(or $(RUN),.)' ./test/e2e/apps

test-shop: build ## as root: plant twelve faults in a shop, and check that the dashboard names each (30 minutes); RUN=regex, HOLD=1, FLAGS=-healthy=1m
	@scripts/setup cluster
	MINATO_BIN=$(CURDIR)/$(BIN) go test -vet=off -count=1 -v -timeout $(if $(HOLD),0,90m) -run 'TestShop/$(RUN)' ./test/kit/shop \
		-args $(if $(HOLD),-hold) $(FLAGS)

test-observers: ## as root: fail nodes among 120 real agents, and among 5,000 simulated ones (20 minutes); AGENTS=120, FLAGS=-idle=2m
	MINATO_OBSERVERS=1 go test -count=1 -v -timeout 30m -run FiveThousand ./internal/loadbalancer/announce/heartbeat/observer
	MINATO_OBSERVERS=$(or $(AGENTS),120) go test -vet=off -count=1 -v -timeout 30m ./test/stress/observers -args $(FLAGS)

test-installs: build ## build MetalLB and other systems from source, install them on `minato up` and use them (20 minutes)
	cd test/e2e/installs && GOFLAGS="$(GOFLAGS) -mod=mod" MINATO_BIN=$(CURDIR)/$(BIN) \
		go test -count=1 -v -timeout 60m .

test-upgrade: $(if $(RELEASE),,build) ## move a cluster from an earlier release to this one and back; FROM=COMMIT, else the last tag or commit; RELEASE=bin/release
	@scripts/test-upgrade '$(FROM)' $(RELEASE)

cross: $(CNI) $(CRDS) ## check that the programs build for linux/arm64; without optimization, which takes half the time
	GOARCH=arm64 go build -gcflags 'all=-N -l -dwarf=false' -ldflags '-s -w' -o /dev/null ./cmd/...

##@ Compare with upstream
.PHONY: conformance conformance-gateway oracle oracle-dns oracle-ingress oracle-http2

conformance: under-test ## run upstream's conformance specs and write docs/reference/conformance.md (40 minutes); TARGET=up or agent, FOCUS=regex, SKIP=regex
	@scripts/setup cluster
	cd test/cluster/kubeadm && GOFLAGS="$(GOFLAGS) -mod=mod" MINATO_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -timeout 0 \
		-run 'TestConformance/$(TARGET)' . -args -reports $(CURDIR)/bin/conformance -focus '$(FOCUS)' -skip '$(SKIP)'
	$(if $(FOCUS),,go run ./test/cmd/conformancepage bin/conformance docs/reference/conformance.md $(TARGET))

conformance-gateway: under-test ## run the Gateway API's suite and write docs/reference/conformance-gateway.yaml; TARGET=agent, RUN=regex, FLAGS
	@scripts/setup cluster
	cd test/cluster/kubeadm && GOFLAGS="$(GOFLAGS) -mod=mod" MINATO_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -timeout 0 \
		-run 'TestGatewayConformance/$(or $(TARGET),up)' . -args -gateway-report $(CURDIR)/docs/reference/conformance-gateway.yaml \
		-gateway-version '$(VERSION)' -focus '$(or $(RUN),$(FOCUS))' -gateway-flags '$(FLAGS)' $(if $(HOLD),-hold)

oracle: ## kube-proxy's own tests against minato's plan, rules and packets, and kube-proxy itself as control (4 minutes)
	cd test/oracle/kubeproxy && GOFLAGS="$(GOFLAGS) -mod=mod" go test -count=1 -v -timeout 20m ./...

oracle-dns: ## compare DNS with CoreDNS 1.15.0, answer by answer (a module of its own; builds CoreDNS)
	cd test/oracle/coredns && GOFLAGS="$(GOFLAGS) -mod=mod" go test -count=1 -v -timeout 20m ./...

oracle-ingress: ## as root: compare a class that was taken over with recordings of ingress-nginx; RUN=regex, FLAGS='-original ADDRESS ...'
	@scripts/setup test
	go test -count=1 -timeout 30m -run '$(or $(RUN),.)' ./test/oracle/nginx -args $(FLAGS)

oracle-http2: ## run h2spec, the conformance tests for HTTP/2, against the Ingress proxy (a module of its own)
	cd test/oracle/h2spec && GOFLAGS="$(GOFLAGS) -mod=mod" go test -count=1 -v ./...

##@ Stress and measure
.PHONY: fuzz stress stress-connections stress-ingress stress-instance bench bench-compare

fuzz: ## fuzz every reader of foreign bytes, 5 minutes each (FUZZTIME=5m); RUN=regex
	scripts/fuzz '$(RUN)'

stress: ## random changes, kills and errors for DURATION (10m); SEED=n does one again
	go test -count=1 -v -timeout 0 -run Stress ./test/stress/services -args -duration $(or $(DURATION),10m) $(if $(SEED),-seed $(SEED))

stress-connections: ## hold connections for DURATION (10m) while agents stall, nodes die and addresses move; SEED=n does one round again; MINATO_PREVIOUS=an earlier minato-agent
	go test -count=1 -v -timeout 0 -run . ./test/stress/connections -args -duration $(or $(DURATION),10m) $(if $(SEED),-seed $(SEED))

stress-ingress: ## use Ingresses for DURATION (30s) while endpoints, pods, certificates and routes change
	go test -count=1 -v -timeout 0 ./test/kernel/agent -run EverythingChanges -args -changing $(or $(DURATION),30s)

stress-instance: build ## kill minato and containerd 20 times each, 50 times up and down, 50 suspends, 150 pods, 100 power cuts, 200 changes of the host, a flood of the proxy (two hours); RUN=regex
	MINATO_BIN=$(CURDIR)/$(BIN) go test -count=1 -timeout 3h -v -run '$(RUN)' ./test/stress/instance -kills 20 -starts 50 \
		-suspends 50 -pods 150 -cuts 100 -changes 100

bench: ## measure, and print the rows of bench/RESULTS.md
	bench/run

bench-compare: ## compare with kube-proxy, CoreDNS, NSD, nginx, haproxy, Traefik and MetalLB (an hour); RUN=TestNode only compares memory and CPU of a node
	bench/compare/run $(if $(RUN),-test.run '$(RUN)$$')
