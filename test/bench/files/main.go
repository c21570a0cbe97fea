// Command files measures job outputs and checkpoints that consist of very many files. It measures
// the time to store, pull and resume from them, and the agents' memory usage. It starts one server
// and two agents as real processes and prints a line of JSON for each file count. It has no pass or
// fail threshold. Run it with `make bench-files`.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/test/harness/rig"
)

// filesPerDir is the number of files per directory, unless -flat is set.
const filesPerDir = 1000

// results holds the measurements. The JSON names include the units.
type results struct {
	Files      int     `json:"files"`
	Layout     string  `json:"layout"`
	Kept       float64 `json:"kept_s"`             // from the task's last output file to the end of the job
	Pulled     float64 `json:"pulled_s"`           // duration of `llmos data pull`
	Saved      float64 `json:"checkpoint_saved_s"` // from the task's last checkpoint file to the end of the job
	Restored   float64 `json:"restored_s"`         // from submission to the end of the job that resumes from the checkpoint
	AgentPeaks []int   `json:"agent_peaks_mib"`    // peak memory of each agent since it started
}

func main() {
	if len(os.Args) > 2 {
		if work := map[string]func([]string) error{"make": makeFiles, "count": countFiles}[os.Args[1]]; work != nil {
			exit(work(os.Args[2:]))
		}
	}
	bin := flag.String("bin", "bin", "folder of the built programs")
	files := flag.String("files", "10000,100000,1000000", "numbers of files")
	flat := flag.Bool("flat", false, "all of them in one folder, not a thousand in each")
	flag.Parse()
	exit(run(*bin, strings.Split(*files, ","), *flat))
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-files:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func run(bin string, numbers []string, flat bool) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 2, Devices: "none"})
	if err != nil {
		return err
	}
	defer end()
	for _, agent := range cluster.Agents {
		defer agent.KillHost()
	}
	for _, number := range numbers {
		n, err := strconv.Atoi(number)
		if err != nil {
			return err
		}
		f := results{Files: n, Layout: "a thousand in a folder"}
		per := filesPerDir
		if flat {
			f.Layout, per = "one folder", n
		}
		if err := measure(ctx, cluster, &f, per); err != nil {
			return err
		}
		f.AgentPeaks = agentPeakRSS(cluster)
		line, err := json.Marshal(f)
		if err != nil {
			return err
		}
		fmt.Println(string(line))
	}
	return nil
}

// measure runs three jobs, which write output files, save a checkpoint, and resume from that
// checkpoint.
func measure(ctx context.Context, cluster *rig.Cluster, f *results, per int) error {
	dir, err := os.MkdirTemp("", "bench-files-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	program, err := os.Executable()
	if err != nil {
		return err
	}
	name, told := fmt.Sprintf("n%d", f.Files), filepath.Join(dir, "told")
	job := func(what, command, more string) (time.Duration, error) {
		file := filepath.Join(dir, what+".yaml")
		text := fmt.Sprintf("name: %s-%s\ncommand: %s %s %s\n%s\n", what, name, program, command, told, more)
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			return 0, err
		}
		if out, err := cluster.Run(ctx, "run", "--wait", file); err != nil {
			return 0, fmt.Errorf("%w: %s", err, out)
		}
		took, err := markerAge(told)
		fmt.Fprintf(os.Stderr, "%s %d files: done %.1f s after the task; agents took up to %v MiB\n", what, f.Files, took.Seconds(), agentPeakRSS(cluster))
		return took, err
	}
	kept, err := job("leave", fmt.Sprintf("make %d %d out", f.Files, per), "outputs: {path: out, artifact: "+name+"}")
	if err != nil {
		return err
	}
	f.Kept = kept.Seconds()
	began := time.Now()
	if out, err := cluster.Run(ctx, "data", "pull", name, dir); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	f.Pulled = time.Since(began).Seconds()
	fmt.Fprintf(os.Stderr, "pull %d files: %.1f s\n", f.Files, f.Pulled)
	if err := countFiles([]string{strconv.Itoa(f.Files), filepath.Join(dir, "out"), told}); err != nil {
		return err
	}
	saved, err := job("save", fmt.Sprintf("make %d %d $LLMOS_CHECKPOINT_DIR/step-1", f.Files, per), "checkpoint: {keep: 1}")
	if err != nil {
		return err
	}
	f.Saved = saved.Seconds()
	began = time.Now()
	if _, err := job("restore", fmt.Sprintf("count %d $LLMOS_RESUME", f.Files), "resume: save-"+name); err != nil {
		return err
	}
	f.Restored = time.Since(began).Seconds()
	return nil
}

// makeFiles implements `files make COUNT PER_DIR DEST MARKER`. It writes the files to a temporary
// directory, renames that directory to DEST, and then writes MARKER to record the time.
func makeFiles(args []string) error {
	n, _ := strconv.Atoi(args[0])
	per, _ := strconv.Atoi(args[1])
	tmp := filepath.Join(filepath.Dir(args[2]), ".new")
	for i := range n {
		folder := filepath.Join(tmp, fmt.Sprintf("part-%05d", i/per))
		if i%per == 0 {
			if err := os.MkdirAll(folder, 0o755); err != nil {
				return err
			}
		}
		if err := os.WriteFile(filepath.Join(folder, fmt.Sprintf("sample-%07d.txt", i)), []byte(strconv.Itoa(i)), 0o644); err != nil {
			return err
		}
	}
	if err := os.Rename(tmp, args[2]); err != nil {
		return err
	}
	return os.WriteFile(args[3], nil, 0o644)
}

// countFiles implements `files count COUNT DIR`. It fails unless DIR contains exactly COUNT files.
func countFiles(args []string) error {
	files := 0
	err := filepath.WalkDir(args[1], func(_ string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			files++
		}
		return err
	})
	if err == nil && strconv.Itoa(files) != args[0] {
		err = fmt.Errorf("%d files are in %s, not %s", files, args[1], args[0])
	}
	return err
}

// markerAge returns the time since the task wrote its marker file.
func markerAge(file string) (time.Duration, error) {
	info, err := os.Stat(file)
	if err != nil {
		return 0, err
	}
	return time.Since(info.ModTime()), nil
}

func agentPeakRSS(cluster *rig.Cluster) (all []int) {
	for _, agent := range cluster.Agents {
		all = append(all, peakRSS(agent.Pid()))
	}
	return all
}

// peakRSS returns the peak resident memory of a process in MiB.
func peakRSS(pid int) int {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(data)) {
		if value, found := strings.CutPrefix(line, "VmHWM:"); found {
			kib, _ := strconv.Atoi(strings.TrimSuffix(strings.TrimSpace(value), " kB"))
			return kib / 1024
		}
	}
	return 0
}
