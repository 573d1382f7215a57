package versus

import (
	"archive/zip"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// addCommits builds this program with the engine of each commit. Both run the workloads of the working tree.
func (r *runner) addCommits(ctx context.Context) error {
	repo, err := command(ctx, "", "git", "rev-parse", "--show-toplevel")
	if err != nil {
		return err
	}
	for i, commit := range r.commits {
		hash, err := command(ctx, repo,
			"git", "rev-parse", "--short", "--verify", "--end-of-options", commit+"^{commit}")
		if err != nil {
			return err
		}
		age := []string{"old", "new"}[i]
		fmt.Fprintln(r.progress, "building", hash)
		tree := filepath.Join(r.root, age)
		if err := checkOut(ctx, repo, hash, tree); err != nil {
			return err
		}
		source, program := filepath.Join(tree, "bench", "peers"), tree+".exe"
		if _, err := command(ctx, source, "go", "build", "-mod=mod", "-buildvcs=false", "-o", program); err != nil {
			return fmt.Errorf("build the benchmark with the engine of %s, which must be release 8 or later: %w", hash, err)
		}
		for _, s := range r.systems {
			c := &contender{System: s, label: s.Name + " " + age + " " + hash, rank: s.Role, program: program, source: source}
			if i == 0 && s.Role == Subject {
				c.rank = Peer
			}
			r.contenders = append(r.contenders, c)
		}
	}
	return nil
}

// measuringDirs hold the code that measures. Both sides of a comparison take them from the working tree.
var measuringDirs = []string{"bench", "internal/tool/chart", "internal/tool/host", "internal/tool/stats"}

// checkOut writes a commit's files to tree, with the measuringDirs of the working tree.
func checkOut(ctx context.Context, repo, commit, tree string) error {
	args := []string{"archive", "-o", tree + ".zip", commit, "."}
	for _, dir := range measuringDirs {
		args = append(args, ":(exclude)"+dir)
	}
	if _, err := command(ctx, repo, "git", args...); err != nil {
		return err
	}
	archive, err := zip.OpenReader(tree + ".zip")
	if err != nil {
		return err
	}
	defer archive.Close()
	if err := os.CopyFS(tree, archive); err != nil {
		return err
	}
	for _, dir := range measuringDirs {
		if err := os.CopyFS(filepath.Join(tree, dir), os.DirFS(filepath.Join(repo, dir))); err != nil {
			return err
		}
	}
	return nil
}

// command runs a program in dir and returns its output.
func command(ctx context.Context, dir, name string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", cmd, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return strings.TrimSpace(string(out)), nil
}
