package guide

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"minato/internal/cli/tutorial"
)

// The label that marks the namespace of a lesson, and the annotation that holds the last finished step.
const (
	lessonLabel        = "minato-tutorial"
	progressAnnotation = "minato-tutorial/done"
)

// ErrForeignNamespace means that a namespace has the lesson's name, but was not created by the tutorial.
var ErrForeignNamespace = errors.New("already exists and is not the tutorial's")

// LoadProgress reports whether the lesson's namespace exists, and returns the ID of the last finished step, or "" if
// there is none.
func LoadProgress(ctx context.Context, host Host, lesson string) (started bool, step string, err error) {
	output, err := runKubectl(ctx, host, "get", "namespace", lesson, "--ignore-not-found",
		"-o", `jsonpath={.metadata.labels.`+lessonLabel+`} {.metadata.annotations.`+progressAnnotation+`} {.status.phase}`)
	if err != nil {
		return false, "", err
	}
	if strings.TrimSpace(output) == "" {
		return false, "", nil
	}

	words := strings.Split(output, " ") // label, annotation, phase
	switch {
	case words[0] != lesson:
		return false, "",
			fmt.Errorf("namespace %s %w; rename or delete it, because the lesson needs it", lesson, ErrForeignNamespace)
	case words[2] == "Terminating":
		return false, "", fmt.Errorf("namespace %s is being deleted; wait a few seconds", lesson)
	}
	return true, words[1], nil
}

// runKubectl runs kubectl and returns its output. A non-zero exit code is an error.
func runKubectl(ctx context.Context, host Host, args ...string) (string, error) {
	result, err := captureWithTimeout(ctx, host, tutorial.ShellJoin(append([]string{"kubectl"}, args...)...))
	if err == nil && result.ExitCode != 0 {
		err = fmt.Errorf("kubectl %s: %s", args[0], strings.TrimSpace(result.Stderr))
	}
	return result.Stdout, err
}

// ensureNamespace creates and labels the lesson's namespace if it does not exist.
func (g *Guide) ensureNamespace(ctx context.Context) error {
	started, _, err := LoadProgress(ctx, g.Host, g.Lesson.Name)
	if err != nil || started {
		return err
	}

	if _, err := runKubectl(ctx, g.Host, "create", "namespace", g.Lesson.Name); err != nil {
		return err
	}
	_, err = runKubectl(ctx, g.Host, "label", "namespace", g.Lesson.Name, lessonLabel+"="+g.Lesson.Name)
	return err
}

// saveProgress records a finished step in an annotation on the lesson's namespace.
func (g *Guide) saveProgress(ctx context.Context, s tutorial.Step) error {
	_, err := runKubectl(ctx, g.Host, "annotate", "namespace", g.Lesson.Name, "--overwrite", progressAnnotation+"="+s.ID)
	return err
}

// findResumeStep returns the index of the step at which to continue, and tells the learner if the lesson is being
// resumed.
func (g *Guide) findResumeStep(ctx context.Context) (int, error) {
	_, step, err := LoadProgress(ctx, g.Host, g.Lesson.Name)
	if err != nil {
		return 0, err
	}

	lastDone := slices.IndexFunc(g.Lesson.Steps, func(s tutorial.Step) bool { return s.ID == step })
	if lastDone < 0 {
		return 0, nil
	}

	// Repeat finished steps whose checks no longer pass. The callback cannot return an error, so it sets err.
	index := tutorial.ResumeIndex(g.Lesson.Steps, lastDone, func(s tutorial.Step) bool {
		diff, checkErr := g.checkStep(ctx, s)
		err = checkErr
		return err == nil && diff == nil
	})

	g.resetPlaceholders()
	switch {
	case err != nil:
		return 0, err
	case index > lastDone && index < len(g.Lesson.Steps):
		g.printLine("\nContinuing with step %d of the lesson.", "\nステップ %d から続けます。", index+1)
	case index <= lastDone:
		g.printLine("\nStep %d was done, but the cluster has changed. Continuing with step %d.",
			"\nステップ %d まで進んでいましたが、その後に状態が変わっています。ステップ %d から続けます。", lastDone+1, index+1)
	}
	return index, nil
}

// Cleanup deletes everything that the lesson has created.
func Cleanup(ctx context.Context, host Host, lesson tutorial.Lesson, nodes []tutorial.Node) error {
	started, _, err := LoadProgress(ctx, host, lesson.Name)
	if err != nil || !started {
		return err
	}

	for _, line := range lesson.CleanupCommands {
		if _, err := captureWithTimeout(ctx, host, tutorial.Expand(line, tutorial.NodeValues(nodes))); err != nil {
			return err
		}
	}

	_, err = runKubectl(ctx, host, "delete", "namespace", lesson.Name, "--wait=true")
	return err
}
