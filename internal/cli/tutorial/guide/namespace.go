package guide

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"minato/internal/cli/tutorial"
)

// The label that marks the namespace of a lesson, and the annotation that holds the last finished step.
const (
	label    = "minato-tutorial"
	progress = "minato-tutorial/done"
)

// LoadProgress reports whether the lesson's namespace exists, and returns the last finished step (empty: none).
func LoadProgress(ctx context.Context, host Host, lesson string) (begun bool, step string, err error) {
	a, err := kubectl(ctx, host, "get", "namespace", lesson, "--ignore-not-found",
		"-o", `jsonpath={.metadata.labels.`+label+`} {.metadata.annotations.`+progress+`} {.status.phase}`)
	if err != nil {
		return false, "", err
	}
	if strings.TrimSpace(a) == "" {
		return false, "", nil
	}

	words := strings.Split(a, " ")
	switch {
	case words[0] != lesson:
		return false, "",
			fmt.Errorf("namespace %s already exists and is not the tutorial's; rename or delete it, because the lesson needs it",
				lesson)
	case words[2] == "Terminating":
		return false, "", fmt.Errorf("namespace %s is being deleted; wait a few seconds", lesson)
	}
	return true, words[1], nil
}

func kubectl(ctx context.Context, host Host, args ...string) (string, error) {
	a, err := ask(ctx, host, tutorial.ShellJoin(append([]string{"kubectl"}, args...)...))
	if err == nil && a.ExitCode != 0 {
		err = fmt.Errorf("kubectl %s: %s", args[0], strings.TrimSpace(a.Stderr))
	}
	return a.Stdout, err
}

func (g *Guide) openNamespace(ctx context.Context) error {
	begun, _, err := LoadProgress(ctx, g.Host, g.Lesson.Name)
	if err != nil || begun {
		return err
	}
	if _, err := kubectl(ctx, g.Host, "create", "namespace", g.Lesson.Name); err != nil {
		return err
	}
	_, err = kubectl(ctx, g.Host, "label", "namespace", g.Lesson.Name, label+"="+g.Lesson.Name)
	return err
}

// save records that a step is finished.
func (g *Guide) save(ctx context.Context, s tutorial.Step) error {
	_, err := kubectl(ctx, g.Host, "annotate", "namespace", g.Lesson.Name, "--overwrite", progress+"="+s.ID)
	return err
}

// resume finds the step at which to continue, and prints it.
func (g *Guide) resume(ctx context.Context) (int, error) {
	_, step, err := LoadProgress(ctx, g.Host, g.Lesson.Name)
	if err != nil {
		return 0, err
	}

	done := slices.IndexFunc(g.Lesson.Steps, func(s tutorial.Step) bool { return s.ID == step })
	if done < 0 {
		return 0, nil
	}

	at := tutorial.ResumeIndex(g.Lesson.Steps, done, func(s tutorial.Step) bool {
		f, lookErr := g.look(ctx, s)
		err = lookErr
		return err == nil && f == nil
	})

	g.forget()
	switch {
	case err != nil:
		return 0, err
	case at > done && at < len(g.Lesson.Steps):
		g.say("\nContinuing with step %d of the lesson.", "\nステップ %d から続けます。", at+1)
	case at <= done:
		g.say("\nStep %d was done, but the cluster has changed. Continuing with step %d.",
			"\nステップ %d まで進んでいましたが、その後に状態が変わっています。ステップ %d から続けます。", done+1, at+1)
	}
	return at, nil
}

// Cleanup deletes everything that the lesson has created.
func Cleanup(ctx context.Context, host Host, lesson tutorial.Lesson, nodes []tutorial.Node) error {
	begun, _, err := LoadProgress(ctx, host, lesson.Name)
	if err != nil || !begun {
		return err
	}
	for _, line := range lesson.CleanupCommands {
		if _, err := ask(ctx, host, tutorial.Expand(line, tutorial.NodeValues(nodes))); err != nil {
			return err
		}
	}
	_, err = kubectl(ctx, host, "delete", "namespace", lesson.Name, "--wait=true")
	return err
}
