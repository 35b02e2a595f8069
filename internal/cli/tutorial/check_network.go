package tutorial

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// explained checks the verdict of minato explain.
type explained struct {
	dest, from, verdict string
	n                   int // number of backends; -1: any number
}

func (c explained) Command(namespace string) string {
	argv := []string{"minato", "explain", c.dest, "-n", namespace, "-o", "json"}
	if c.from != "-" {
		argv = append(argv, "--from", c.from)
	}
	return ShellJoin(argv...)
}

func (c explained) Describe(l Lang) string {
	if c.n < 0 {
		return l.Sprintf("`minato explain %s` says %s", "`minato explain %s` の結論が %s", c.dest, c.verdict)
	}
	return l.Sprintf("`minato explain %s` says %s, to %d backends", "`minato explain %s` の結論が %s で、行き先が %d 個", c.dest,
		c.verdict, c.n)
}

func (c explained) Mismatch(l Lang, a CommandResult) string {
	var r struct {
		Verdict  string `json:"verdict"`
		Reason   string `json:"reason"`
		Backends []struct {
			Address string `json:"address"`
		} `json:"backends"`
		HTTP *struct {
			Backends []struct {
				Address string `json:"address"`
			} `json:"backends"`
		} `json:"http"`
		Kernel []string `json:"kernel"`
	}

	if err := json.Unmarshal([]byte(a.Stdout), &r); err != nil {
		return failed(l, a)
	}

	backends := r.Backends
	if r.HTTP != nil {
		backends = r.HTTP.Backends
	}

	switch {
	case len(r.Kernel) > 0:
		return l.Sprintf("the kernel of the node is not up to date yet: %s", "ノードのカーネルにまだ反映されていません: %s", r.Kernel[0])
	case r.Verdict != c.verdict && r.Reason != "":
		return r.Verdict + ": " + r.Reason
	case r.Verdict != c.verdict:
		return r.Verdict
	case c.n >= 0 && len(backends) != c.n:
		return l.Sprintf("%s, to %d", "%s で、行き先は %d 個", r.Verdict, len(backends))
	}
	return ""
}

// answers checks that there are n different responses.
type answers struct {
	from, url string
	n         int
}

// Command sends enough requests that a fair choice misses one of the n pods only about once in ten thousand times.
func (c answers) Command(namespace string) string { return get(namespace, c.from, c.url, 12*c.n-8) }

func (c answers) Describe(l Lang) string {
	if c.n == 1 {
		return l.Sprintf("%s always gives the same answer", "%s がいつも同じ答えを返す", c.url)
	}
	return l.Sprintf("%[2]d different pods answer at %[1]s", "%s に %d 個の Pod が代わる代わる答える", c.url, c.n)
}

func (c answers) Mismatch(l Lang, a CommandResult) string {
	kinds, missed := distinct(a)
	switch {
	case len(kinds) == 0 && a.Stderr != "":
		return failed(l, a)
	case len(kinds) == 0:
		return l.Sprintf("no answer", "応答がありません")
	case missed > 0:
		return l.Sprintf("%d requests were not answered", "%d 回のリクエストに応答がありませんでした", missed)
	case len(kinds) != c.n:
		return l.Sprintf("%d different answers: %s", "%d 種類の答え: %s", len(kinds), strings.Join(kinds, ", "))
	}
	return ""
}

// silent checks that a URL does not respond.
type silent struct{ from, url string }

func (c silent) Command(namespace string) string { return get(namespace, c.from, c.url, 1) }
func (c silent) Describe(l Lang) string {
	return l.Sprintf("%s does not answer", "%s が応答しない", c.url)
}
func (c silent) Mismatch(l Lang, a CommandResult) string {
	if kinds, _ := distinct(a); len(kinds) > 0 {
		return l.Sprintf("it answers: %s", "応答があります: %s", kinds[0])
	}
	return ""
}

// separator follows the body of each response in the output of get. The body of a failed request is empty.
const separator = "\x1e"

// get returns a command that requests a URL several times, each time over a new connection, until a request fails. from
// is a pod, or lan for requests from this machine.
func get(namespace, from, url string, times int) string {
	url, via, _ := strings.Cut(url, "@")
	if via != "" {
		url += " --connect-to ::" + via + ":"
	}
	script := fmt.Sprintf(
		`for i in $(seq %d); do curl -sS -m 2 --noproxy '*' %s; failed=$?; printf '\036'; [ $failed = 0 ] || break; done`,
		times, url)
	if from == "lan" {
		return script
	}
	return kubectl(namespace, "exec", from, "--", "sh", "-c", script)
}

// distinct returns the different first lines of the responses, and the number of failed requests.
func distinct(a CommandResult) (kinds []string, missed int) {
	bodies := strings.Split(a.Stdout, separator)
	for _, body := range bodies[:len(bodies)-1] {
		first, _, _ := strings.Cut(strings.TrimSpace(body), "\n")
		if first == "" {
			missed++
		} else if !slices.Contains(kinds, first) {
			kinds = append(kinds, first)
		}
	}
	slices.Sort(kinds)
	return kinds, missed
}

// names checks the number of addresses of a name.
type names struct {
	from, name string
	n          int
}

func (c names) Command(namespace string) string {
	return kubectl(namespace, "exec", c.from, "--", "dig", "+search", "+short", "+tries=1", "+time=2", c.name, "A",
		c.name, "AAAA")
}

func (c names) Describe(l Lang) string {
	if c.n == 0 {
		return l.Sprintf("the name %s is not found", "名前 %s が見つからない", c.name)
	}
	return l.Sprintf("the name %s has %d addresses", "名前 %s を引くとアドレスが %d 個", c.name, c.n)
}

// noReply is the exit code of dig if no server responds. The last name that dig tries is the one without a search
// domain, which goes to an upstream server. On a machine without internet access that server does not respond, but the
// name still counts as not found.
const noReply = 9

func (c names) Mismatch(l Lang, a CommandResult) string {
	if a.ExitCode != 0 && (a.ExitCode != noReply || c.n != 0) {
		return failed(l, a)
	}

	var addrs []string
	for line := range strings.Lines(a.Stdout) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasSuffix(line, ".") && !strings.HasPrefix(line, ";") {
			addrs = append(addrs, line)
		}
	}

	switch {
	case len(addrs) == c.n:
		return ""
	case len(addrs) == 0:
		return l.Sprintf("the name is not found", "名前が見つかりません")
	}
	return l.Sprintf("%d: %s", "%d 個: %s", len(addrs), strings.Join(addrs, ", "))
}

// prints checks the output of a command.
type prints struct {
	pattern *regexp.Regexp
	command string
}

func (c prints) Command(string) string { return c.command }
func (c prints) Describe(l Lang) string {
	return l.Sprintf("`%s` prints %s", "`%s` の出力に %s がある", c.command, c.pattern)
}
func (c prints) Mismatch(l Lang, a CommandResult) string {
	switch out := strings.TrimSpace(a.Stdout + a.Stderr); {
	case c.pattern.MatchString(out):
		return ""
	case out == "":
		return l.Sprintf("it prints nothing", "何も出力されません")
	default:
		return l.Sprintf("it prints\n%s", "出力は次のとおりです\n%s", out)
	}
}
