package tutorial

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// explainCheck checks the verdict of `minato explain`.
type explainCheck struct {
	dest, from, verdict string
	wantBackends        int // -1 accepts any number
}

func (c explainCheck) Command(namespace string) string {
	argv := []string{"minato", "explain", c.dest, "-n", namespace, "-o", "json"}
	if c.from != "-" {
		argv = append(argv, "--from", c.from)
	}
	return ShellJoin(argv...)
}

func (c explainCheck) Describe(l Lang) string {
	if c.wantBackends < 0 {
		return l.Sprintf("`minato explain %s` says %s", "`minato explain %s` の結論が %s", c.dest, c.verdict)
	}
	return l.Sprintf("`minato explain %s` says %s, to %d backends", "`minato explain %s` の結論が %s で、行き先が %d 個", c.dest,
		c.verdict, c.wantBackends)
}

func (c explainCheck) Mismatch(l Lang, result CommandResult) string {
	var report struct {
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

	if err := json.Unmarshal([]byte(result.Stdout), &report); err != nil {
		return describeFailure(l, result)
	}

	backends := report.Backends
	if report.HTTP != nil { // for an HTTP route, count the backends behind the proxy
		backends = report.HTTP.Backends
	}

	switch {
	case len(report.Kernel) > 0: // the kernel's rules differ from the expected ones
		return l.Sprintf("the kernel of the node is not up to date yet: %s", "ノードのカーネルにまだ反映されていません: %s", report.Kernel[0])
	case report.Verdict != c.verdict && report.Reason != "":
		return report.Verdict + ": " + report.Reason
	case report.Verdict != c.verdict:
		return report.Verdict
	case c.wantBackends >= 0 && len(backends) != c.wantBackends:
		return l.Sprintf("%s, to %d", "%s で、行き先は %d 個", report.Verdict, len(backends))
	}
	return ""
}

// responseCheck checks that a URL returns wantDistinct different responses, usually one from each pod.
type responseCheck struct {
	from, url    string
	wantDistinct int
}

// Command sends enough requests to reach every pod. With random load balancing, a pod is missed in only about one of
// ten thousand runs.
func (c responseCheck) Command(namespace string) string {
	requests := 12*c.wantDistinct - 8
	return curlCommand(namespace, c.from, c.url, requests)
}

func (c responseCheck) Describe(l Lang) string {
	if c.wantDistinct == 1 {
		return l.Sprintf("%s always gives the same answer", "%s がいつも同じ答えを返す", c.url)
	}
	return l.Sprintf("%[2]d different pods answer at %[1]s", "%s に %d 個の Pod が代わる代わる答える", c.url, c.wantDistinct)
}

func (c responseCheck) Mismatch(l Lang, result CommandResult) string {
	responses, failures := distinctResponses(result)
	switch {
	case len(responses) == 0 && result.Stderr != "":
		return describeFailure(l, result)
	case len(responses) == 0:
		return l.Sprintf("no answer", "応答がありません")
	case failures > 0:
		return l.Sprintf("%d requests were not answered", "%d 回のリクエストに応答がありませんでした", failures)
	case len(responses) != c.wantDistinct:
		return l.Sprintf("%d different answers: %s", "%d 種類の答え: %s", len(responses), strings.Join(responses, ", "))
	}
	return ""
}

// noResponseCheck checks that a URL does not respond.
type noResponseCheck struct{ from, url string }

func (c noResponseCheck) Command(namespace string) string {
	return curlCommand(namespace, c.from, c.url, 1)
}

func (c noResponseCheck) Describe(l Lang) string {
	return l.Sprintf("%s does not answer", "%s が応答しない", c.url)
}

func (c noResponseCheck) Mismatch(l Lang, result CommandResult) string {
	if responses, _ := distinctResponses(result); len(responses) > 0 {
		return l.Sprintf("it answers: %s", "応答があります: %s", responses[0])
	}
	return ""
}

// responseSeparator follows each response body in the output of curlCommand. A failed request has an empty body.
const responseSeparator = "\x1e"

// curlCommand returns a shell command that requests a URL up to the given number of times, each over a new connection.
// It stops at the first failure. from is a pod, or "lan" to send the requests from this machine.
func curlCommand(namespace, from, url string, times int) string {
	url, connectTo, _ := strings.Cut(url, "@")
	if connectTo != "" {
		url += " --connect-to ::" + connectTo + ":"
	}

	// After each response, the script prints responseSeparator, which is \036 in octal.
	script := fmt.Sprintf(
		`for i in $(seq %d); do curl -sS -m 2 --noproxy '*' %s; failed=$?; printf '\036'; [ $failed = 0 ] || break; done`,
		times, url)

	if from == "lan" {
		return script
	}
	return kubectlCommand(namespace, "exec", from, "--", "sh", "-c", script)
}

// distinctResponses parses the output of curlCommand. It returns the distinct first lines of the responses, sorted, and
// the number of failed requests.
func distinctResponses(result CommandResult) (responses []string, failures int) {
	bodies := strings.Split(result.Stdout, responseSeparator)
	for _, body := range bodies[:len(bodies)-1] {
		first, _, _ := strings.Cut(strings.TrimSpace(body), "\n")
		if first == "" {
			failures++
		} else if !slices.Contains(responses, first) {
			responses = append(responses, first)
		}
	}
	slices.Sort(responses)
	return responses, failures
}

// dnsCheck checks how many addresses a DNS name resolves to.
type dnsCheck struct {
	from, name string
	wantAddrs  int
}

func (c dnsCheck) Command(namespace string) string {
	return kubectlCommand(namespace, "exec", c.from, "--", "dig", "+search", "+short", "+tries=1", "+time=2", c.name, "A",
		c.name, "AAAA")
}

func (c dnsCheck) Describe(l Lang) string {
	if c.wantAddrs == 0 {
		return l.Sprintf("the name %s is not found", "名前 %s が見つからない", c.name)
	}
	return l.Sprintf("the name %s has %d addresses", "名前 %s を引くとアドレスが %d 個", c.name, c.wantAddrs)
}

// digExitNoReply is dig's exit code when no server responds. It counts as "name not found", because the last query for
// an unknown name goes to an upstream server, which times out without internet access.
const digExitNoReply = 9

func (c dnsCheck) Mismatch(l Lang, result CommandResult) string {
	expectedTimeout := result.ExitCode == digExitNoReply && c.wantAddrs == 0
	if result.ExitCode != 0 && !expectedTimeout {
		return describeFailure(l, result)
	}

	var addrs []string
	for line := range strings.Lines(result.Stdout) {
		line = strings.TrimSpace(line)
		isCNAME := strings.HasSuffix(line, ".")
		isComment := strings.HasPrefix(line, ";")
		if line != "" && !isCNAME && !isComment {
			addrs = append(addrs, line)
		}
	}

	switch {
	case len(addrs) == c.wantAddrs:
		return ""
	case len(addrs) == 0:
		return l.Sprintf("the name is not found", "名前が見つかりません")
	}
	return l.Sprintf("%d: %s", "%d 個: %s", len(addrs), strings.Join(addrs, ", "))
}

// outputCheck checks that the output of a command matches a pattern.
type outputCheck struct {
	pattern *regexp.Regexp
	command string
}

func (c outputCheck) Command(string) string { return c.command }

func (c outputCheck) Describe(l Lang) string {
	return l.Sprintf("`%s` prints %s", "`%s` の出力に %s がある", c.command, c.pattern)
}

func (c outputCheck) Mismatch(l Lang, result CommandResult) string {
	out := strings.TrimSpace(result.Stdout + result.Stderr)
	switch {
	case c.pattern.MatchString(out):
		return ""
	case out == "":
		return l.Sprintf("it prints nothing", "何も出力されません")
	default:
		return l.Sprintf("it prints\n%s", "出力は次のとおりです\n%s", out)
	}
}
