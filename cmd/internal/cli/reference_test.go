package cli

import (
	"flag"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fencelock/fencelock/cmd/internal/demo"
)

var update = flag.Bool("update", false, "write docs/cli.md")

func TestReferenceIsCurrent(t *testing.T) {
	const path = "../../../docs/cli.md"
	want := reference(newRootCommand(&app{}))
	if *update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if written, err := os.ReadFile(path); err != nil || string(written) != want {
		t.Errorf("docs/cli.md is not what the commands say (%v); run: go test ./cmd/internal/cli -run Reference -update", err)
	}
}

const referenceHead = `# The commands

<!-- Made from the program's help. Do not edit: go test ./cmd/internal/cli -run Reference -update -->

What ` + "`fencelock COMMAND --help`" + ` prints, for all commands. [output.md](output.md) has the fields that ` + "`-o json`" + ` prints, and the exit codes.

`

// reference returns docs/cli.md: all commands that are not hidden.
func reference(root *cobra.Command) string {
	var page strings.Builder
	page.WriteString(referenceHead)
	page.WriteString("| command | what it does |\n|---|---|\n")
	visit(root, func(cmd *cobra.Command) {
		if name := cmd.CommandPath(); cmd != root {
			fmt.Fprintf(&page, "| [`%s`](#%s) | %s |\n", commandName(cmd), strings.ReplaceAll(name, " ", "-"), cmd.Short)
		}
	})
	visit(root, func(cmd *cobra.Command) { page.WriteString(section(cmd)) })
	return page.String()
}

// visit calls f for cmd and the commands below it, sorted by name.
func visit(cmd *cobra.Command, f func(*cobra.Command)) {
	if cmd.Hidden || cmd.Name() == "help" { // cobra adds help when it runs
		return
	}
	f(cmd)
	for _, below := range cmd.Commands() {
		visit(below, f)
	}
}

// section returns the section of one command. Global flags are documented with the root
// command.
func section(cmd *cobra.Command) string {
	var text strings.Builder
	fmt.Fprintf(&text, "\n## %s\n\n", cmd.CommandPath())
	block(&text, cmd.UseLine()+"\n\n"+commandText(cmd))
	if cmd.Example != "" {
		text.WriteString("\nFor example:\n\n")
		block(&text, cmd.Example)
	}
	if flags := flagText(cmd); flags != "" {
		if !cmd.HasParent() {
			text.WriteString("\nThe flags of every command:\n\n")
		} else {
			text.WriteString("\nFlags:\n\n")
		}
		block(&text, flags)
	}
	return text.String()
}

func commandText(cmd *cobra.Command) string {
	if cmd.Long != "" {
		return cmd.Long
	}
	return cmd.Short
}

// flagText describes the command's own flags, without --help.
func flagText(cmd *cobra.Command) string {
	own := pflag.NewFlagSet("", pflag.ContinueOnError)
	cmd.NonInheritedFlags().VisitAll(func(flag *pflag.Flag) {
		if flag.Name != "help" {
			own.AddFlag(flag)
		}
	})
	return own.FlagUsages()
}

func block(page *strings.Builder, text string) {
	fmt.Fprintf(page, "```text\n%s\n```\n", strings.Trim(text, "\n"))
}

// All fields of these results are documented in docs/output.md, in the section of their
// command.
func TestFieldsAreDocumented(t *testing.T) {
	text, err := os.ReadFile("../../../docs/output.md")
	if err != nil {
		t.Fatal(err)
	}
	sections := sectionsOf(string(text))
	for title, results := range map[string][]any{
		"A claim": {claim{}},
		"locks":   {lockState{}},
		"inspect": {fence{}, struct {
			Fence, Findings, Deadlock any `json:",omitempty"`
		}{}},
		"watch":     {event{}},
		"semaphore": {semaphoreState{}},
		"break":     {broken{}},
		"check":     {checked{}},
		"kv":        {record{}, written{}, removed{}},
		"status":    {clusterState{}, endpointState{}},
		"version":   {version{}},

		"lock":                           {announced{}, announcedLock{}},
		"member list":                    {memberState{}},
		"member add, member replace":     {added{}},
		"member promote, member remove":  {changed{}},
		"store usage":                    {storeUsage{}, storeGroup{}, storeSize{}},
		"store purge":                    {purged{}},
		"alarm list":                     {alarm{}},
		"alarm clear, defrag":            {defragmentedMember{}},
		"snapshot save, snapshot verify": {snapshotState{}},
		"snapshot restore":               {restored{}},
		"cert create":                    {certFiles{}, certFile{}},
		"auth status":                    {authState{}},
		"auth user list":                 {authUser{}},
		"auth role list":                 {authRole{}, authRight{}},
		"demo":                           {demo.Report{}, demo.Result{}, demo.Tokens{}},

		"config show":     {shownSetting{}},
		"config validate": {validity{}},
	} {
		for _, result := range results {
			for _, field := range fieldsOf(reflect.TypeOf(result)) {
				if !strings.Contains(sections[title], "`"+field+"`") {
					t.Errorf("docs/output.md: the section %q does not have the field %s", title, field)
				}
			}
		}
	}
	if fields := fieldsOf(reflect.TypeFor[inspection]()); len(fields) != 7 {
		t.Errorf("inspect has the fields %v, want those of locks and three more", fields)
	}
}

func sectionsOf(text string) map[string]string {
	sections := map[string]string{}
	for section := range strings.SplitSeq(text, "\n## ") {
		title, body, _ := strings.Cut(section, "\n")
		sections[strings.ReplaceAll(title, "`", "")] = body
	}
	return sections
}

// All commands have a section there, or are listed as printing nothing with -o.
func TestCommandsAreDocumented(t *testing.T) {
	text, err := os.ReadFile("../../../docs/output.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := []string{"server", "gateway", "console", "release", "top", "completion"} // in the introduction
	for title := range sectionsOf(string(text)) {
		documented = append(documented, strings.Split(title, ", ")...)
	}
	visit(newRootCommand(&app{}), func(cmd *cobra.Command) {
		name := commandName(cmd)
		changesUsers := strings.HasPrefix(name, "auth ") && !strings.HasSuffix(name, " list") && name != "auth status"
		group := cmd.HasSubCommands() || strings.HasPrefix(name, "kv ") // there is one section for the whole group
		if !changesUsers && !group && !slices.Contains(documented, name) {
			t.Errorf("docs/output.md has no section on %q", name)
		}
	})
}

// fieldsOf returns the names of a result's fields, including embedded ones.
func fieldsOf(result reflect.Type) (names []string) {
	for field := range result.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case field.Anonymous:
			names = append(names, fieldsOf(field.Type)...)
		case field.IsExported() && name == "":
			names = append(names, strings.ToLower(field.Name))
		case name != "" && name != "-":
			names = append(names, name)
		}
	}
	return names
}
