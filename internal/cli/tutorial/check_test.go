package tutorial

import (
	"os/exec"
	"strings"
	"testing"
)

const (
	readyPod   = `{"metadata":{"name":"a"},"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}`
	pullingPod = `{"metadata":{"name":"b"},"status":{"phase":"Pending","containerStatuses":[{"state":{"waiting":{"reason":"ImagePullBackOff"}}}]}}`
	homeless   = `{"metadata":{"name":"c"},"status":{"phase":"Pending","conditions":[{"type":"PodScheduled","status":"False","reason":"Unschedulable"}]}}`
	endingPod  = `{"metadata":{"name":"d","deletionTimestamp":"2026-01-01T00:00:00Z"},"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}`
)

func items(all ...string) string { return `{"items":[` + strings.Join(all, ",") + `]}` }

// Judge must describe a difference so that the learner can fix it. An empty text means that there is none.
func TestChecksSayWhatIsDifferent(t *testing.T) {
	sep := responseSeparator
	for _, c := range []struct {
		check  string
		answer CommandResult
		en, ja string
	}{
		{"pods app=x 1", CommandResult{Stdout: items(readyPod)}, "", ""},
		{"pods app=x 2", CommandResult{Stdout: items(readyPod, pullingPod)},
			"1 ready; not ready: b (ImagePullBackOff). The image cannot be pulled",
			"1 個が Ready、まだなのは b (ImagePullBackOff)。イメージを取得できません"},
		{"pods app=x 1", CommandResult{Stdout: items(homeless)}, "c (Unschedulable)", "c (Unschedulable)"},
		{"pods app=x 1", CommandResult{Stdout: items(readyPod, endingPod)}, "d (Terminating)", "d (Terminating)"},
		{"pods app=x 1", CommandResult{Stdout: items(readyPod, readyPod)}, "2 ready", "2 個が Ready"},
		{"pods app=x 1", CommandResult{ExitCode: 1, Stderr: "E1\nthe server is gone\n"},
			"the command failed: the server is gone",
			"問い合わせに失敗しました"},
		{"field svc/x .spec.type NodePort", CommandResult{Stdout: "NodePort"}, "", ""},
		{"field svc/x .spec.type NodePort", CommandResult{Stdout: "ClusterIP"}, "it is ClusterIP", "ClusterIP になっています"},
		{"field svc/x .spec.type NodePort", CommandResult{}, "it does not exist", "見つかりません"},
		{"endpoints x 2",
			CommandResult{Stdout: items(
				`{"endpoints":[{"addresses":["10.0.0.1"],"conditions":{"ready":true}},{"addresses":["10.0.0.2"],"conditions":{"ready":false}}]}`)}, "1: 10.0.0.1", "1 個: 10.0.0.1"},
		{"endpoints x 1", CommandResult{Stdout: items(`{"endpoints":[{"addresses":["10.0.0.1"]}]}`)}, "", ""},
		{"endpoints x 1", CommandResult{Stdout: items()}, "selector matches no ready pod", "セレクターに合う"},
		{"explain x:80 - delivered 1",
			CommandResult{Stdout: `{"verdict":"delivered","backends":[{"address":"10.0.0.1:80"}]}`}, "", ""},
		{"explain x:80 - delivered 2",
			CommandResult{Stdout: `{"verdict":"delivered","backends":[{"address":"10.0.0.1:80"}]}`},
			"delivered, to 1", "行き先は 1 個"},
		{"explain x:80 - delivered 1",
			CommandResult{Stdout: `{"verdict":"delivered","backends":[{"address":"10.0.0.1:80"}],"kernel":["slot 1 is missing"]}`},
			"not up to date yet: slot 1", "反映されていません"},
		{"explain http://x/ lan delivered 1",
			CommandResult{Stdout: `{"verdict":"delivered","backends":[{},{}],"http":{"backends":[{"address":"10.0.0.1:80"}]}}`},
			"", ""},
		{"explain x:80 lan dropped", CommandResult{ExitCode: 3, Stdout: `{"verdict":"refused","reason":"no backend"}`},
			"refused: no backend", "refused: no backend"},
		{"explain x:80 lan dropped", CommandResult{ExitCode: 4, Stdout: `{"verdict":"dropped","reason":"policy"}`}, "", ""},
		{"answers lan http://x 2", CommandResult{Stdout: "a\n" + sep + "b\n" + sep + "a" + sep}, "", ""},
		{"answers lan http://x 2", CommandResult{Stdout: "a" + sep + "a" + sep}, "1 different answers: a", "1 種類の答え: a"},
		{"answers lan http://x 2", CommandResult{Stdout: "a" + sep + "b" + sep + sep},
			"1 requests were not answered", "1 回のリクエスト"},
		{"answers lan http://x 1", CommandResult{}, "no answer", "応答がありません"},
		{"silent lan http://x", CommandResult{Stdout: sep}, "", ""},
		{"silent lan http://x", CommandResult{Stdout: "a" + sep}, "it answers: a", "応答があります: a"},
		{"names deploy/d x 1", CommandResult{Stdout: "alias.example.\n10.0.0.1\n"}, "", ""},
		{"names deploy/d x 0", CommandResult{Stdout: ";; nothing\n"}, "", ""},
		{"names deploy/d x 0", CommandResult{ExitCode: 9, Stdout: ";; no servers could be reached\n"}, "", ""},
		{"names deploy/d x 0", CommandResult{ExitCode: 9, Stdout: "10.0.0.1\n"}, "1: 10.0.0.1", "1 個: 10.0.0.1"},
		{"names deploy/d x 1", CommandResult{ExitCode: 9, Stderr: "no servers could be reached"}, "no servers", "no servers"},
		{"names deploy/d x 2", CommandResult{Stdout: "10.0.0.1\n"}, "1: 10.0.0.1", "1 個: 10.0.0.1"},
		{"names deploy/d x 2", CommandResult{}, "not found", "見つかりません"},
		{"prints ^1\\d$ $ echo 12", CommandResult{Stdout: "12\n"}, "", ""},
		{"prints ^1\\d$ $ echo 12", CommandResult{Stdout: "21"}, "it prints\n21", "21"},
	} {
		check, err := ParseCheck(c.check)
		if err != nil {
			t.Errorf("%s: %v", c.check, err)
			continue
		}
		for lang, want := range map[Lang]string{English: c.en, Japanese: c.ja} {
			got := check.Mismatch(lang, c.answer)
			if want == "" && got != "" || !strings.Contains(got, want) {
				t.Errorf("%s, %+v: %q, want %q", c.check, c.answer, got, want)
			}
			if text := check.Describe(lang); text == "" || strings.Contains(text, "%!") {
				t.Errorf("%s wants %q", c.check, text)
			}
		}
	}
}

func TestChecksAskInTheNamespaceOfTheLesson(t *testing.T) {
	for line, want := range map[string]string{
		"pods app=x 1":             "kubectl -n ns get pods -l app=x -o json",
		"field svc/x .a b":         "kubectl -n ns get svc/x --ignore-not-found -o 'jsonpath={.a}'",
		"explain x:80 lan dropped": "minato explain x:80 -n ns -o json --from lan",
		"explain x:80 - dropped":   "minato explain x:80 -n ns -o json",
		"names deploy/d x 1":       "kubectl -n ns exec deploy/d -- dig +search +short +tries=1 +time=2 x A x AAAA",
	} {
		check, err := ParseCheck(line)
		if err != nil {
			t.Fatal(err)
		}
		if got := check.Command("ns"); got != want {
			t.Errorf("%s asks\n%s, want\n%s", line, got, want)
		}
	}
	via, err := ParseCheck("answers lan http://x/blog/@10.0.0.1 1")
	if err != nil {
		t.Fatal(err)
	}
	if got := via.Command("ns"); !strings.Contains(got, "http://x/blog/ --connect-to ::10.0.0.1:;") {
		t.Errorf("asks %s", got)
	}
}

func TestRequestsEndWithTheFirstThatFails(t *testing.T) {
	t.Setenv("n", "a variable of the user")
	check, err := ParseCheck("answers lan http://x 1")
	if err != nil {
		t.Fatal(err)
	}
	for code, want := range map[string]int{"0": 4, "28": 1} {
		out, err := exec.Command("sh", "-c", "curl() { echo pod; return "+code+"; }; "+check.Command("ns")).Output()
		if got := strings.Count(string(out), responseSeparator); err != nil || got != want {
			t.Errorf("curl ends with %s: %d requests, want %d (%v)", code, got, want, err)
		}
	}
}
