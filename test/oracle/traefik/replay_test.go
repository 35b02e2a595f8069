package traefik

import (
	"cmp"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/remote"
)

// mayBeUnknown matches the requests that meet a broken route or another matcher than Host, Path and PathPrefix, and
// those that depend on Traefik's version or settings.
var mayBeUnknown = regexp.MustCompile(`//(broken|lost|mixed|pr-12|v2a|v2b|nowhere)\.|` +
	`^http://(secure|implicit|tls|traefik)\.|/qualified$`)

func TestExplainAgreesWithTraefik(t *testing.T) {
	recording, err := os.ReadFile(recordingFile)
	failOn(t, "read the recording", err)
	agreed := 0
	for line := range strings.Lines(string(recording)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		url, want, _ := strings.Cut(strings.TrimSpace(line), " ")
		r, unread, err := remote.ExplainFiles(t.Context(), manifest.Input{Paths: []string{"testdata/cluster.yaml"}},
			explain.Query{To: url, From: "lan", Namespace: "default"})
		if err != nil || len(unread) > 0 {
			t.Fatal(url, err, unread)
		}
		switch got := answerOf(r); {
		case !r.Certain && !mayBeUnknown.MatchString(url):
			t.Errorf("%s: Traefik answers %s, and explain does not know (%s): %s", url, want, got, r.Doubt)
		case r.Certain && got != want:
			t.Errorf("%s: Traefik answers %s, but explain is certain of %s: %s", url, want, got, r.Reason)
		case r.Certain:
			agreed++
		}
	}
	t.Logf("explain is certain of %d answers", agreed)
	if agreed < 200 {
		t.Errorf("only %d requests are compared", agreed)
	}
}

var errorStatus = regexp.MustCompile(`error (\d{3})`)

// answerOf writes a result as the recording does.
func answerOf(r explain.Result) string {
	if m := errorStatus.FindStringSubmatch(r.Reason); m != nil {
		return m[1] + " -"
	} else if r.HTTP == nil || r.Fails() {
		return string(r.Verdict)
	}
	var services []string
	for _, b := range r.HTTP.Backends {
		namespace, _, _ := strings.Cut(b.Pod, "/")
		services = append(services, namespace+"/"+strings.TrimSuffix(b.Slice, "-slice1"))
	}
	slices.Sort(services)
	return "200 " + cmp.Or(strings.Join(slices.Compact(services), ","), "-")
}
