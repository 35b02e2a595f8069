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
	@awk -F ':.*## ' '/^##@ / {printf "\n%s:\n", substr($$0, 5)} /^[a-z0-9-]+:.*## / {printf "  make %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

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

$(CNI) $(CRDS) agent client image manifests bench: | toolchain
toolchain:
	@scripts/setup-go

$(CNI): $(wildcard cmd/minato-cni/*.go internal/cluster/cni/plugin/*.go) go.mod
	$(BUILD_CNI)

$(CRDS): $(wildcard internal/cluster/gatewayapi/bundle/*.go internal/cluster/gatewayapi/bundle/pack/*.go) go.mod
	@GOOS= GOARCH= go run ./internal/cluster/gatewayapi/bundle/pack $@

crds: $(CRDS)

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
docs:
	@$(MKDOCS) build --config-file deploy/site/mkdocs.yml

docs-serve: ## show the manual as a site with search at http://127.0.0.1:8000; `make docs` writes it to bin/site
	@$(MKDOCS) serve --config-file deploy/site/mkdocs.yml

RELEASE_URL ?= https://example.com/minato/$(VERSION)
release: export EXACT_GO = 1
release: export GOTOOLCHAIN := $(shell EXACT_GO=1 scripts/toolchain)
release: | toolchain ## write programs, packages, images, chart, manifests, manual, SBOMs and checksums to bin/release (RELEASE_URL)
	@scripts/setup image
	scripts/release '$(VERSION)' '$(IMAGE)' '$(RELEASE_URL)' '$(CONTAINER)' $(if $(PUSH),-push)

##@ Check a change
.PHONY: test ci lint vuln

test: ## the quick unit tests, also without root; with it, also the README on real pods
	@scripts/test

ci: ## the rest of CI (uses sudo); STEP=name repeats one stage
	@scripts/ci $(STEP)

lint: $(CNI) $(CRDS) ## static analysis of all modules: gofmt, go vet, staticcheck, go mod tidy, tsc and ESLint
	@scripts/lint

# govulncheck needs over 20 GB to follow the calls in the source, so it reads the programs, with their symbols.
vuln: $(CNI) $(CRDS) ## look for known vulnerabilities in the programs; VULNDB=URL names another database
	go build -o bin/vuln/ ./cmd/...
	@status=0; for program in bin/vuln/*; do echo "== $$program"; \
		go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 $(if $(VULNDB),-db '$(VULNDB)') -mode binary $$program || status=1; \
	done; exit $$status

##@ Run one tier of test/ in full, or a part of it, as in `make test-kernel SUITE=agent RUN=TestAgentFollowsTheAPI`
TIERS := unit integration kernel e2e oracle cluster vm stress
.PHONY: $(TIERS:%=test-%) under-test

test-unit: $(CNI) $(CRDS) ## the tests beside the code, and test/unit
test-integration: $(CNI) $(CRDS) ## with an API server, Helm's engine or the compiler, but without root
test-kernel: | toolchain ## real packets, agents and routers in network namespaces
test-e2e: under-test ## `minato up` with real pods, browsers and applications; IP_FAMILY=dual or ipv6
test-oracle: | toolchain ## comparisons with kube-proxy, CoreDNS, ingress-nginx, Traefik and h2spec
test-cluster: under-test ## clusters of kubeadm (needs micromamba); HOLD=1 keeps each cluster until Ctrl+C
test-vm: under-test ## Debian's kernels and whole systems in QEMU
test-stress: $(CNI) $(CRDS) ## random changes, kills, power cuts, 120 agents, fuzzing and the race detector

$(TIERS:%=test-%): test-%:
	@scripts/test-tier $* $(if $(HOLD),-hold) $(FLAGS)

# With RELEASE, a suite tests the binary, the chart and the images in that directory.
export MINATO_RELEASE = $(abspath $(RELEASE))
under-test: $(if $(RELEASE),,build)
	$(if $(RELEASE),install -D '$(RELEASE)/minato-linux-$(ARCH)' $(BIN))

##@ Before a release
.PHONY: test-all conformance bench

test-all: ## as root: run everything that CI leaves out, in parts that can be resumed (a day); PARTS=regex, LIST=1
	@scripts/setup ci
	@go build -o bin/test-all.run ./test/cmd/all && exec bin/test-all.run -parts '$(PARTS)' $(if $(LIST),-list)

conformance: under-test ## run Kubernetes' conformance specs, or with SUITE=gateway the Gateway API's; TARGET=up or agent, FOCUS=regex
ifeq ($(SUITE),gateway)
	SUITE=kubeadm RUN='TestGatewayConformance/$(or $(TARGET),up)' scripts/test-tier cluster -args \
		-gateway-report $(CURDIR)/docs/reference/conformance-gateway.yaml -gateway-version '$(VERSION)' \
		-focus '$(or $(RUN),$(FOCUS))' -gateway-flags '$(FLAGS)' $(if $(HOLD),-hold)
else
	SUITE=kubeadm RUN='TestConformance/$(TARGET)' SKIP= scripts/test-tier cluster -args \
		-reports $(CURDIR)/bin/conformance -focus '$(FOCUS)' -skip '$(SKIP)'
	$(if $(FOCUS),,go run ./test/cmd/conformancepage bin/conformance docs/reference/conformance.md $(TARGET))
endif

bench: ## print the rows of bench/RESULTS.md; SUITE=compare measures the peers too (an hour), and takes RUN=TestName
	$(if $(filter compare,$(SUITE)),bench/compare/run $(if $(RUN),-test.run '$(RUN)$$'),bench/run)
