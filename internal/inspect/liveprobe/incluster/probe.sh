# The steps of "minato explain --probe", for busybox. Each line of output is a label and what a program said.
name=$1 addr=$2 ipv6=$3 port=$4 protocol=$5 tries=$6 request=$7 sni=$8 delay=$9 wait=${10} http_wait=${11}
shift 11 # the remaining arguments are backends
set -f

say() { echo "$1 $(printf %s "$2" | tr '\r\n\t' '   ' | head -c 400)"; }

# searched lists the names that the C library would ask for, in order.
searched() {
  awk -v name="$name" 'BEGIN { ndots = 1 }
    $1 == "search" { for (n = 0; n < NF - 1; n++) { path[n] = $(n + 2); sub(/\.$/, "", path[n]) } }
    $1 == "options" { for (i = 2; i <= NF; i++) if ($i ~ /^ndots:/) ndots = substr($i, 7) + 0 }
    END {
      if (name ~ /\.$/) { print name; exit }
      first = split(name, labels, ".") > ndots
      if (first) print name "."
      for (i = 0; i < n; i++) if (path[i] != "") print name "." path[i] "."
      if (!first) print name "."
    }' /etc/resolv.conf
}

resolve() {
  found=$(awk -v name="$name" '{ sub(/#.*/, "") }
    { for (i = 2; i <= NF; i++) if (tolower($i) == name) print $1 }' /etc/hosts)
  [ -n "$found" ] && echo hosts && return
  for full in $(searched); do
    out=$(busybox nslookup "$full" 2>&1)
    found=$(echo "$out" | awk '/^Name:/ { answer = 1 } answer && /^Address/ { print $2 }')
    [ -n "$found" ] && return
    case $out in
    *Server:*) echo "$out" | awk '/server can.t find/ && $NF != "NXDOMAIN" {
      sub(/\.?:$/, "", $5); print "rcode", $NF, "for", $5 }' ;;
    *"no servers could be reached"*) say silent "$(awk '$1 == "nameserver" { print $2 }' /etc/resolv.conf)"; return ;;
    *) say failed "$out"; return ;;
    esac
  done
}

# connect LABEL ADDRESS:PORT. busybox has two kinds of nc; the larger one reports errors only with -vv.
connect() {
  host=${2%:*}; host=${host#[}; host=${host%]}
  if [ "$protocol" = udp ]; then
    out=$(busybox nslookup -type=a localhost. "$2" 2>&1)
  elif [ -n "$large_nc" ]; then
    out=$(busybox nc -n -vv -z -w "$wait" "$host" "${2##*:}" 2>&1)
  else
    out=$(timeout $((2 * wait)) busybox nc -w "$wait" "$host" "${2##*:}" 2>&1 </dev/null >/dev/null)
  fi
  say "$1 $?" "$out"
}

plain() { timeout "$http_wait" busybox nc "$addr" "$port"; }

# tls joins ssl_client and nc by two pipes. The pipe back from nc is opened through /proc, since no folder is writable.
tls() {
  : | {
    exec 4<&0 7>/proc/self/fd/0
    timeout "$http_wait" busybox ssl_client -s 5 -r 4 -n "$sni" <&3 5>&1 >&6 7>&- | plain >&7 6>&- &
  }
} 3<&0 6>&1

# answer prints the status line, the headers of a redirect, and what an error says about TLS or the host.
answer() {
  read -r line
  left=100
  while case $line in "HTTP/1."?" 101"*) false ;; "HTTP/1."?" 1"??*) ;; *) false ;; esac; do # such as 103 Early Hints
    while [ $((left -= 1)) -ge 0 ] && read -r line && [ ${#line} -gt 1 ]; do :; done
    [ "$left" -ge 0 ] && read -r line || line=
  done
  say http "$line"
  case $line in "HTTP/1."?" 30"?*) ;; "HTTP/1."?" 40"[03]* | "HTTP/1."?" 421"*) refused=yes ;; *) return ;; esac
  left=100
  while [ $((left -= 1)) -ge 0 ] && { read -r -t 1 line || [ -n "$line" ]; }; do
    case $refused:$line in
    yes:*HTTPS* | yes:*SSL* | yes:*TLS* | yes:*[Hh][Oo][Ss][Tt]* | yes:*domain*) say body "$line" ;;
    :[Ll]ocation:* | :[Ss]et-[Cc]ookie:*) [ ${#line} -lt 4200 ] && printf 'header %s\n' "$line" ;;
    : | :?) return ;;
    esac
    line=
  done
}

# get sends the request. It keeps the input open, because servers cancel the request of a client that has closed.
get() {
  send=plain; [ -n "$sni" ] && send=tls
  said=$({ { printf %s "$request"; sleep "$http_wait"; } | $send & } 2>/dev/null | answer)
  echo "$said"
}

busybox nc --help 2>&1 | grep -q -e -z && large_nc=yes
sleep "$delay"
if [ -n "$name" ]; then
  resolve
  for a in $found; do
    echo "resolved $a"
    case $a in *:*) is6=true ;; *) is6=false ;; esac
    [ "$a" = "$addr" ] && calculated=$a
    [ "$is6" = "$ipv6" ] && preferred=${preferred:-$a}
    first=${first:-$a}
  done
  addr=${calculated:-${preferred:-${first:-$addr}}}
fi
if [ -n "$addr" ] && [ "$port" != 0 ]; then
  case $addr in *:*) to="[$addr]:$port" ;; *) to=$addr:$port ;; esac
  while [ $((tries -= 1)) -ge 0 ]; do connect try "$to" & done
  [ -n "$request" ] && get &
fi
for backend; do connect "$backend" "$backend" & done
wait
echo end
