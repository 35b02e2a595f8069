# Sourced by scripts that compile or test. Fewer garbage collections save CPU time, but need memory: 3 GB for each CPU.
cpus=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) # only nproc follows a cpuset, but macOS lacks it
memory_for_each_cpu() { # in GB; a container's limit counts too
  { cat /proc/meminfo /sys/fs/cgroup/{memory.max,memory/memory.limit_in_bytes} 2>/dev/null || true; } |
    awk -v cpus="$cpus" '/^MemTotal:/ {bytes = $2 * 1024} /^[0-9]+$/ && $1 < bytes {bytes = $1}
      END {print int(bytes / cpus / 1e9)}'
}
[ "$(memory_for_each_cpu)" -lt 3 ] || export GOGC=${GOGC:-400}
