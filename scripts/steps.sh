# What scripts/test, scripts/ci and scripts/test-tier share: the lists of packages, becoming root, timed steps, and the
# count of the tests. They source this file at the top of the checkout, with the Go flags of the Makefile.
export PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
. scripts/memory.sh

top=$PWD
slots=$((cpus + 2))          # packages at a time; many of them wait for sockets or the kernel
owner=${MINATO_TEST_OWNER:-} # the user for whom root runs the tests

# tested prints the packages that match the patterns and have tests.
tested() { go list -find -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' "$@"; }
# The first two mostly wait, and for minutes. So the others run beside them.
unit_packages() {
  tested ./internal/cluster/nodes ./internal/proxy ./{cmd,deploy,examples,internal,test/unit,test/cmd,test/kit}/...
}
# `make test` has the Service layer and what explains it. The other directories need Helm or containerd, or link
# k8s.io/kubernetes, which takes minutes to compile.
slow_directories='^minato/(internal/(cli|migrate|run|gather|statuswriter|cluster)|test/kit)(/|$)'
quick_packages() { unit_packages | grep -vE "$slow_directories"; }
other_packages() { unit_packages | grep -E "$slow_directories"; }
# race_packages are those with goroutines or locks. It leaves out what links the API server or mostly computes, because
# that takes minutes with the race detector; test/stress/race runs it.
race_packages() {
  local concurrent='^\s*go [a-z(]|\.Go\(|AfterFunc\(|sync\.(RW)?Mutex|atomic\.'
  concurrent=$(grep -rlE --include='*.go' "$concurrent" internal | sed 's,^,minato/,; s,/[^/]*$,,')
  unit_packages | grep -xF "$concurrent" |
    grep -vE '^minato/internal/(cli|migrate|run|cluster|statuswriter/gateway|gather/manifest|dns/corefile)(/|$)'
}

install_helm() { scripts/helm 3 >/dev/null && scripts/helm 4 >/dev/null; }

require_privileges() {
  local why
  why=$(scripts/privileges) || { echo "cannot run these tests: $why; \`make test\` needs no privileges" >&2; exit 1; }
}
# become_root starts a script again as root. sudo is asked once, because its permission would expire during the tests.
# Root shares the user's Go caches, and finish hands back what it has added to them and to the checkout.
become_root() {
  [ "$(id -u)" != 0 ] || return 0
  echo 'running the tests as root, through sudo'
  local name settings=("MINATO_TEST_OWNER=$(id -u):$(id -g)" "PATH=$PATH")
  for name in GOENV GOPATH GOCACHE GOMODCACHE; do settings+=("$name=$(go env $name)"); done
  mkdir -p "$(go env GOCACHE)" "$(go env GOMODCACHE)"
  exec sudo --preserve-env --set-home env -u SUDO_UID -u SUDO_GID -u SUDO_USER -u XDG_CACHE_HOME "${settings[@]}" \
    GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory GIT_CONFIG_VALUE_0="$PWD" "$@"
}
begin() {
  logs=$(mktemp -d)
  trap finish EXIT
}
finish() {
  [ ! -s "$logs/session" ] || kill -- "-$(cat "$logs/session")" 2>/dev/null || true # Ctrl+C does not reach it
  rm -rf "$logs"
  [ -z "$owner" ] || chown -R --no-dereference --from=0 "$owner" . "$GOCACHE" "$GOPATH" "$GOMODCACHE"
}

minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }
# step NAME runs the function step_NAME, and records its time. If it fails, tally gets a failure in the form of
# `go test -json`.
step() {
  local began=$SECONDS status=0 took
  echo "== $1 (minute $((SECONDS / 60)))"
  "step_$1" 2>&1 || { echo "{\"Action\":\"fail\",\"Package\":\"step: $1\"}"; echo "$1" >>"$logs/failed"; status=1; }
  took=$(minutes $((SECONDS - began)))
  echo "== $1: took $took"
  printf '%7s %7s  %s\n' "$(minutes $began)" "$took" "$1" >>"$logs/durations"
  return $status
}
# together FIRST [SECOND] runs two steps at once. The second one's output comes afterwards, so that lines do not mix.
together() {
  [ $# = 2 ] || { step "$1"; return; }
  step "$2" >"$logs/beside" &
  local beside=$!
  step "$1"
  wait $beside
  cat "$logs/beside"
}
print_durations() {
  printf '\n%7s %7s  %s\n' start min:s step
  cat "$logs/durations"
  printf '%15s  total\n' "$(minutes $SECONDS)"
}

# count runs the function steps, and ends with the numbers of the tests. The arguments are for tally.
count() {
  begin
  go build -o "$logs/tally" ./test/cmd/tally
  { steps || true; } | tee "${JSON:-/dev/null}" | "$logs/tally" "$@"
}

submake() { make --no-print-directory "$@"; }
gotest() { go test -json -vet=off -timeout 40m "$@"; } # lint runs go vet
# systemtest is for tests that start minato's programs. These pace the garbage collector themselves unless GOGC is set.
systemtest() { MINATO_BIN=$top/bin/minato gotest -count=1 -exec 'env -u GOGC' "$@"; }
# over LIST COMMAND... runs the command with the packages that the function LIST prints as its last arguments.
over() {
  local packages
  packages=$($1) && "${@:2}" $packages
}

step_format() { scripts/format; }
step_build() { submake build; }
