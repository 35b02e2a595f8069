package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/cli/tutorial"
	"minato/internal/cli/tutorial/guide"
	"minato/internal/sys/controlsocket"
)

// tutorialFlags holds the flags of `minato tutorial`.
type tutorialFlags struct {
	lang             string
	assumeYes, clean bool
}

func tutorialCommand(o *options) *cobra.Command {
	f := &tutorialFlags{}
	c := &cobra.Command{
		Use:   "tutorial [LESSON]",
		Short: "Learn Services on this cluster, step by step, in English or Japanese",
		Long: "Without LESSON it lists all lessons. Each step shows its commands. " +
			"Press Enter to run them, or type them in another\n" +
			"terminal. The lesson continues when the cluster is in the expected state; " +
			"if it is not, it says what is wrong. Leave\n" +
			"with q or Ctrl-C at any time, and continue later. Every lesson uses its own namespace, which --clean deletes.",
		Example: "  minato tutorial\n  minato tutorial kinds\n  minato tutorial 3 --lang ja\n  minato tutorial kinds --clean",
		Args:    cobra.MaximumNArgs(1),
		RunE: client.WithGracefulInterrupt(func(c *cobra.Command, args []string) error {
			lang, err := f.selectLanguage()
			if err != nil {
				return client.UsageError(err)
			}

			lessons, err := tutorial.Lessons(lang)
			if err != nil {
				return err
			}

			t := &tutorialRun{
				options:   o,
				lang:      lang,
				lessons:   lessons,
				assumeYes: f.assumeYes,
				in:        c.InOrStdin(),
				out:       c.OutOrStdout(),
			}
			switch {
			case len(args) == 0 && f.clean:
				return t.cleanUp(c.Context(), lessons)
			case len(args) == 0 && f.assumeYes:
				return client.UsageError(errors.New("--yes needs a lesson; `minato tutorial` lists them"))
			case len(args) == 0:
				return t.listLessons(c.Context())
			}

			lesson, err := findLesson(lessons, args[0])
			if err != nil {
				return client.UsageError(err)
			}
			if f.clean {
				return t.cleanUp(c.Context(), []tutorial.Lesson{lesson})
			}

			err = t.runLesson(c.Context(), lesson)
			if f.assumeYes && c.Context().Err() != nil { // a script must learn that the lesson did not finish
				return context.Cause(c.Context())
			}
			return err
		}),
	}

	c.Flags().StringVar(&f.lang, "lang", "", "language: en or ja (default: from LC_ALL, LC_MESSAGES or LANG)")
	c.Flags().BoolVarP(&f.assumeYes, "yes", "y", false,
		"run all commands without asking, and stop with exit code 1 if a step fails")
	c.Flags().BoolVar(&f.clean, "clean", false,
		"delete everything that the lesson has created; without LESSON, that all lessons have created")
	_ = c.RegisterFlagCompletionFunc("lang",
		cobra.FixedCompletions([]string{"en", "ja"}, cobra.ShellCompDirectiveNoFileComp))
	return c
}

func (f *tutorialFlags) selectLanguage() (tutorial.Lang, error) {
	if f.lang != "" {
		return tutorial.ParseLang(f.lang)
	}
	return tutorial.LangFromLocale(cmp.Or(os.Getenv("LC_ALL"), os.Getenv("LC_MESSAGES"), os.Getenv("LANG"))), nil
}

// findLesson returns the lesson with the given name or number.
func findLesson(lessons []tutorial.Lesson, nameOrNumber string) (tutorial.Lesson, error) {
	names := make([]string, len(lessons))
	for i, l := range lessons {
		if nameOrNumber == l.Name || nameOrNumber == strconv.Itoa(i+1) {
			return l, nil
		}
		names[i] = l.Name
	}
	return tutorial.Lesson{}, fmt.Errorf("unknown lesson %q; the lessons are %s", nameOrNumber, strings.Join(names, ", "))
}

// tutorialRun holds the state of one invocation of `minato tutorial`.
type tutorialRun struct {
	*options
	lang      tutorial.Lang
	lessons   []tutorial.Lesson
	assumeYes bool
	in        io.Reader
	out       io.Writer
}

// printf prints a line in the user's language, given its English and Japanese formats.
func (t *tutorialRun) printf(en, ja string, args ...any) {
	fmt.Fprintln(t.out, t.lang.Sprintf(en, ja, args...))
}

// errorf returns an error in the user's language, given its English and Japanese formats.
func (t *tutorialRun) errorf(en, ja string, args ...any) error {
	return errors.New(t.lang.Sprintf(en, ja, args...))
}

// listLessons prints the lessons. If the instance is running, it also shows the progress in each.
func (t *tutorialRun) listLessons(ctx context.Context) error {
	colorize := client.Colorizer(t.out)
	t.printf("Lessons about Services on the running cluster. Each one uses its own namespace.\n",
		"動いているクラスタの上で Service を学ぶレッスンです。それぞれ専用の Namespace を使います。\n")

	host, hostErr := t.newHost(ctx)
	for i, lesson := range t.lessons {
		state := ""
		if hostErr == nil {
			state = t.describeProgress(ctx, host, lesson)
		}
		fmt.Fprintf(t.out, "  %d  %-9s %s\n", i+1, lesson.Name, colorize(client.Bold, lesson.Title))
		fmt.Fprintf(t.out, "     %-9s %s\n", "", lesson.Summary)
		fmt.Fprintf(t.out, "     %-9s %s%s\n\n", "",
			t.lang.Sprintf("%d steps, about %d minutes", "%d ステップ、およそ %d 分", len(lesson.Steps), lesson.Minutes), state)
	}

	t.printf("Start or continue a lesson with `minato tutorial LESSON%s`, by name or number.",
		"`minato tutorial LESSON%s` で始めます(名前か番号)。途中からも続けられます。", t.NameFlag())
	switch {
	case errors.Is(hostErr, controlsocket.ErrNotRunning):
		t.printf("minato is not running; start it with `sudo minato up --detach%s`.",
			"いまは動いていません。`sudo minato up --detach%s` で起動してください。", t.NameFlag())
	case hostErr != nil:
		fmt.Fprintln(t.out, hostErr)
	}
	return nil
}

// describeProgress returns a suffix for the lesson list, such as "; 3 done". It returns "" if the lesson has not been
// started or its progress cannot be read.
func (t *tutorialRun) describeProgress(ctx context.Context, host *tutorialHost, lesson tutorial.Lesson) string {
	started, step, err := guide.LoadProgress(ctx, host, lesson.Name)
	// step is the ID of the last completed step. If no step is completed, IndexFunc returns -1, and stepsDone is 0.
	stepsDone := slices.IndexFunc(lesson.Steps, func(s tutorial.Step) bool { return s.ID == step }) + 1
	switch {
	case err != nil || !started:
		return ""
	case stepsDone == len(lesson.Steps):
		return t.lang.Sprintf("; done", "、完了")
	}
	return t.lang.Sprintf("; %d done", "、%d まで完了", stepsDone)
}

// listNodes returns the nodes of the running instance, both as the control socket reports them and in the tutorial's
// form.
func (t *tutorialRun) listNodes(ctx context.Context) ([]controlsocket.Node, []tutorial.Node, error) {
	instanceNodes, err := t.options.fetchNodes(ctx)
	if err != nil {
		return nil, nil, err
	}

	var nodes []tutorial.Node
	for _, n := range instanceNodes {
		nodes = append(nodes, tutorial.Node{Name: n.Name, Addr: n.Addr})
	}
	return instanceNodes, nodes, nil
}

// checkRequirements returns an error if the lesson cannot run on these nodes or this machine.
func (t *tutorialRun) checkRequirements(lesson tutorial.Lesson, nodes []controlsocket.Node) error {
	for _, n := range nodes {
		if !n.Ready || n.Condition != "" {
			return t.errorf("node %[1]s is not ready; start it with `minato node start %[1]s%[2]s`, or wait until it is ready",
				"先にノード %[1]s を戻すか(minato node start %[1]s%[2]s)、Ready になるまで待ってください", n.Name, t.NameFlag())
		}
		if a, err := netip.ParseAddr(n.Addr); err != nil || !a.Is4() {
			return t.errorf("the lessons need IPv4, and node %s has no IPv4 address; "+
				"use a cluster made with `--ip-family ipv4` or `dual`",
				"レッスンには `--ip-family ipv4` か `dual` で作ったクラスタが必要です(ノード %s に IPv4 アドレスがありません)", n.Name)
		}
	}

	if len(nodes) < lesson.MinNodes {
		if nodes[0].Netns != "" { // nodes can be added only to a cluster without --host
			return t.errorf("%s needs %d nodes, and this cluster has %d; add one with `sudo minato node add%s`",
				"%s には %d ノード必要ですが、ここには %d しかありません。`sudo minato node add%s` で 1 つずつ追加してください",
				lesson.Name, lesson.MinNodes, len(nodes), t.NameFlag())
		}

		const startLabCommand = "sudo minato up --detach --name lab --node-cidr 172.31.0.0/24 " +
			"--pod-cidr 10.245.0.0/16 --service-cidr 10.112.0.0/16"
		return t.errorf("%s needs %d nodes, and this cluster has %d; start a second cluster for the lesson:\n"+
			"  %s\n  minato tutorial %s --name lab",
			"ノードの多いクラスタを別に作り、そこで試してください(%s には %d ノード必要ですが、ここには %d しかありません):\n  %s\n  minato tutorial %s --name lab",
			lesson.Name, lesson.MinNodes, len(nodes), startLabCommand, lesson.Name)
	}

	for _, binary := range lesson.RequiredBinaries {
		if _, err := exec.LookPath(binary); err != nil {
			return t.errorf("the lesson uses %[1]s, which is not installed; install it with `sudo apt-get install %[1]s`",
				"先に %[1]s を入れてください(sudo apt-get install %[1]s)。このレッスンで使います", binary)
		}
	}
	return nil
}

// runLesson leads the user through a lesson.
func (t *tutorialRun) runLesson(ctx context.Context, lesson tutorial.Lesson) error {
	terminal, _ := t.in.(*os.File)
	if !t.assumeYes && !client.IsTerminal(t.in) {
		return client.UsageError(
			t.errorf("the tutorial needs a terminal; without one, use --yes to run all commands without questions",
				"端末で実行するか、何も尋ねない --yes を付けてください"))
	}

	instanceNodes, nodes, err := t.listNodes(ctx)
	if err != nil {
		return err
	}
	if err := t.checkRequirements(lesson, instanceNodes); err != nil {
		return err
	}

	host, err := t.newHost(ctx)
	if err != nil {
		return err
	}

	host.terminal = terminal
	if err := host.writeLessonFiles(lesson, tutorial.NodeValues(nodes)); err != nil {
		return err
	}

	t.printHeader(lesson, host)

	colorize := client.Colorizer(t.out)
	g := &guide.Guide{
		Lesson:      lesson,
		Lang:        t.lang,
		Nodes:       nodes,
		Host:        host,
		Out:         t.out,
		IsTerminal:  client.IsTerminal(t.out),
		Interactive: !t.assumeYes,
		Colorize: func(style guide.Style, text string) string {
			if color := styleColors[style]; color != "" {
				return colorize(color, text)
			}
			return text
		},
	}
	return t.printOutcome(lesson, g.Run(ctx))
}

// styleColors maps the guide's text styles to terminal colors.
var styleColors = map[guide.Style]client.Color{
	guide.StyleTitle:   client.Bold,
	guide.StyleCommand: client.Cyan,
	guide.StyleSuccess: client.Green,
	guide.StyleFailure: client.Red,
	guide.StyleDim:     client.Dim,
}

// printHeader prints the title of a lesson, and how to follow it from another terminal.
func (t *tutorialRun) printHeader(lesson tutorial.Lesson, host *tutorialHost) {
	colorize := client.Colorizer(t.out)
	summary := t.lang.Sprintf("%d steps, about %d minutes, in namespace %s; images: %s",
		"%d ステップ、およそ %d 分。Namespace は %s、イメージは %s",
		len(lesson.Steps), lesson.Minutes, lesson.Name, strings.Join(lesson.Images, ", "))
	t.printf("%s\n%s\n", "%s\n%s\n", colorize(client.Bold, lesson.Title), summary)

	if !t.assumeYes {
		t.printf("To type the commands yourself, open another terminal and begin there with\n",
			"コマンドを自分で打つときは、別の端末を開き、最初に次を実行してください。\n")
		fmt.Fprintf(t.out, "    source %s\n", host.envFile())
	}
}

// printOutcome prints how the lesson ended, and how to continue.
func (t *tutorialRun) printOutcome(lesson tutorial.Lesson, err error) error {
	resumeArgs := lesson.Name + t.NameFlag()
	switch {
	case errors.Is(err, guide.ErrQuit), errors.Is(err, context.Canceled):
		t.printf(
			"\nStopped; nothing was deleted. Continue here with `minato tutorial %[1]s`.\n"+
				"Add --clean to delete everything that the lesson has created.",
			"\n中断しました。作ったものはそのままです。`minato tutorial %[1]s` で続きから、\n--clean を付けると片付けます。", resumeArgs)
		return nil
	case errors.Is(err, guide.ErrCheckFailed):
		return &client.ExitError{
			Code: client.ExitFailed,
			Err: t.errorf("the cluster is not in the state that the step expects; "+
				"fix it, and continue with `minato tutorial %s`",
				"直してから `minato tutorial %s` で続けてください", resumeArgs),
		}
	case err != nil:
		return err
	}

	t.printf(
		"\nThat was the last step. `minato tutorial %s --clean` deletes\n"+
			"everything that the lesson has created, so that you can start again.",
		"\nこれで最後のステップまで終わりました。`minato tutorial %s --clean` で片付けると、\nもう一度はじめから試せます。", resumeArgs)

	i := slices.IndexFunc(t.lessons, func(l tutorial.Lesson) bool { return l.Name == lesson.Name })
	if i+1 < len(t.lessons) {
		next := t.lessons[i+1]
		t.printf("Next lesson: `minato tutorial %s%s`, %s.", "次のレッスンは `minato tutorial %s%s`(%s)です。",
			next.Name, t.NameFlag(), next.Title)
	}
	return nil
}

// cleanUp deletes everything that the lessons have created.
func (t *tutorialRun) cleanUp(ctx context.Context, lessons []tutorial.Lesson) error {
	_, nodes, err := t.listNodes(ctx)
	if err != nil {
		return err
	}

	host, err := t.newHost(ctx)
	if err != nil {
		return err
	}
	return t.cleanUpLessons(ctx, host, lessons, nodes)
}

// cleanUpLessons deletes the namespaces and files of the lessons. A lesson that fails does not stop the others.
func (t *tutorialRun) cleanUpLessons(
	ctx context.Context, host *tutorialHost, lessons []tutorial.Lesson, nodes []tutorial.Node,
) error {
	var errs []error
	startedLessons := 0
	for _, lesson := range lessons {
		// Skip a namespace that has the lesson's name but was not created by the tutorial. Report it as an error only if this
		// is the only lesson to clean up.
		started, _, err := guide.LoadProgress(ctx, host, lesson.Name)
		isForeign := errors.Is(err, guide.ErrForeignNamespace)
		if err != nil && (!isForeign || len(lessons) == 1) {
			errs = append(errs, err)
			continue
		}

		if started {
			startedLessons++
			t.printf("deleting namespace %s with everything in it ...", "Namespace %s とその中身を消しています ...", lesson.Name)
			if err := guide.Cleanup(ctx, host, lesson, nodes); err != nil {
				errs = append(errs, err)
				continue
			}
		}
		errs = append(errs, host.removeLessonFiles(lesson))
	}

	err := errors.Join(errs...)
	if err == nil && startedLessons == 0 {
		t.printf("There is nothing to delete.", "片付けるものはありません。")
	}
	return err
}
