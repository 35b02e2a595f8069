package tutorial

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// explainCheck checks the verdict of minato explain.
type explainCheck struct {
	dest, from, verdict string
	wantBackends        int // number of backends; -1: any number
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
	if report.HTTP != nil {
		backends = report.HTTP.Backends
	}

	switch {
	case len(report.Kernel) > 0:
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

// responseCheck checks that there are n different responses.
type responseCheck struct {
	from, url    string
	wantDistinct int
}

// Command sends enough requests that a fair choice misses one of the n pods only about once in ten thousand times.
func (c responseCheck) Command(namespace string) string {
	return curlCommand(namespace, c.from, c.url, 12*c.wantDistinct-8)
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

// responseSeparator follows the body of each response in the output of get. The body of a failed request is empty.
const responseSeparator = "\x1e"

// curlCommand returns a command that requests a URL several times, each time over a new connection, until a request fails. from
// is a pod, or lan for requests from this machine.
func curlCommand(namespace, from, url string, times int) string {
	url, connectTo, _ := strings.Cut(url, "@")
	if connectTo != "" {
		url += " --connect-to ::" + connectTo + ":"
	}
	script := fmt.Sprintf(
		`for i in $(seq %d); do curl -sS -m 2 --noproxy '*' %s; failed=$?; printf '\036'; [ $failed = 0 ] || break; done`,
		times, url)
	if from == "lan" {
		return script
	}
	return kubectlCommand(namespace, "exec", from, "--", "sh", "-c", script)
}

// distinctResponses returns the different first lines of the responses, and the number of failed requests.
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

// dnsCheck checks the number of addresses of a name.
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

// digExitNoReply is the exit code of dig if no server responds. The last name that dig tries is the one without a search
// domain, which goes to an upstream server. On a machine without internet access that server does not respond, but the
// name still counts as not found.
const digExitNoReply = 9

func (c dnsCheck) Mismatch(l Lang, result CommandResult) string {
	if result.ExitCode != 0 && (result.ExitCode != digExitNoReply || c.wantAddrs != 0) {
		return describeFailure(l, result)
	}

	var addrs []string
	for line := range strings.Lines(result.Stdout) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasSuffix(line, ".") && !strings.HasPrefix(line, ";") {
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

// outputCheck checks the output of a command.
type outputCheck struct {
	pattern *regexp.Regexp
	command string
}

func (c outputCheck) Command(string) string { return c.command }
func (c outputCheck) Describe(l Lang) string {
	return l.Sprintf("`%s` prints %s", "`%s` の出力に %s がある", c.command, c.pattern)
}
func (c outputCheck) Mismatch(l Lang, result CommandResult) string {
	switch out := strings.TrimSpace(result.Stdout + result.Stderr); {
	case c.pattern.MatchString(out):
		return ""
	case out == "":
		return l.Sprintf("it prints nothing", "何も出力されません")
	default:
		return l.Sprintf("it prints\n%s", "出力は次のとおりです\n%s", out)
	}
}
