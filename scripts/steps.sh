# What scripts/test and scripts/ci share: becoming root, timed steps, and the count of the tests. They source this file
# at the top of the checkout, with the Go flags of the Makefile.
export PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
. scripts/memory.sh

top=$PWD
first_walkthroughs='^Test(README|A_ServiceKinds)$' # `make test` runs these
slots=$((cpus + 2))                                # packages at a time; many of them wait for sockets or the kernel
owner=${MINATO_TEST_OWNER:-}                       # the user for whom root runs the tests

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
  "step_$1" 2>&1 || { echo "{\"Action\":\"fail\",\"Package\":\"step: $1\"}"; status=1; }
  took=$(minutes $((SECONDS - began)))
  echo "== $1: took $took"
  durations+=("$took" "$1")
  return $status
}
print_durations() {
  echo
  printf '%7s  %s\n' min:s step "${durations[@]}" "$(minutes $SECONDS)" total
}

# count runs the function steps, and ends with the numbers of the tests. The arguments are for tally.
count() {
  logs=$(mktemp -d)
  trap finish EXIT
  go build -o "$logs/tally" ./test/cmd/tally
  { steps || true; } | tee "${JSON:-/dev/null}" | "$logs/tally" "$@"
}

submake() { make --no-print-directory "$@"; }
gotest() { go test -json -vet=off -timeout 40m "$@"; } # lint runs go vet
# systemtest is for tests that start minato's programs. These pace the garbage collector themselves unless GOGC is set.
systemtest() { MINATO_BIN=$top/bin/minato gotest -count=1 -exec 'env -u GOGC' "$@"; }
# over GROUPS COMMAND... runs the command with the packages of the groups as its last arguments.
over() {
  local packages
  packages=$(scripts/packages $1) && "${@:2}" $packages
}

step_format() { scripts/format; }
step_build() { submake build; }
