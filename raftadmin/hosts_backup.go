package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft/internal/hostdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file has raftctl backup and raftctl restore for hosts. The backup of all groups is a directory with one archive
// for each.

const (
	archiveSuffix = ".snap"

	// parallelArchives is the number of groups that are backed up or restored at a time. Each takes a snapshot.
	parallelArchives = 4

	archiveOfOne = "for one cluster or group, use the routes backup and restore of its handler"
)

// archiveName returns the name of a group's file in a backup. It is escaped like the group's directory on a host.
func archiveName(group string) string { return filepath.Base(hostdir.Group("", group)) + archiveSuffix }

// connectForArchives parses the arguments DIR URL... and connects to the hosts.
func connectForArchives(opts *options, args []string) (*httpClient, *hostsReport, error) {
	if len(args) < 2 || isURL(args[0]) {
		return nil, nil, errors.New("arguments are missing: name the directory of the backup, and then the URLs of the hosts")
	}
	if !isURL(args[1]) {
		return nil, nil, fmt.Errorf("the Raft port carries no backups: name the URLs of the hosts' raftadmin.HostHandler in place of %s", args[1])
	}
	client, r, err := connectToHosts(opts, args[1:], archiveOfOne)
	if err != nil {
		return nil, nil, err
	}
	return client.(*httpClient), r, nil
}

// backup runs raftctl backup.
func (c *command) backup(name string, args []string) (exit int, err error) {
	f := c.flagsOf(name)
	opts := clientFlags(f)
	if err := parse(f, args); err != nil {
		return 2, err
	}
	client, r, err := connectForArchives(opts, f.Args())
	if err != nil {
		return 2, err
	}
	defer client.close()
	if len(r.Groups) == 0 {
		return 2, errors.New("no host that answers has a group: name another host")
	}
	dir, files := f.Arg(0), vfs.OS{FilePerm: 0o600, DirPerm: 0o700}
	if err := vfs.MkdirDurable(files, dir); err != nil {
		return 2, err
	}
	if entries, err := os.ReadDir(dir); err != nil {
		return 2, err
	} else if len(entries) > 0 {
		return 2, fmt.Errorf("%s is not empty: name a new directory, so that no two backups mix", dir)
	}
	var groups []string
	for _, g := range r.Groups {
		groups = append(groups, g.Name)
	}
	failures := c.forEach(groups, parallelArchives, func(group string) error { return client.backUp(r.group(group), dir) })
	if err := files.SyncDir(dir); err != nil {
		return 2, err
	}
	fmt.Fprintf(c.out, "%s has the backups of %d of %s.\n", dir, len(groups)-len(failures), countGroups(len(groups)))
	return 0, errors.Join(c.reportFailures(failures), r.checkComplete())
}

// backUp downloads a group's archive into dir. The file gets its name only when it is verified and durable.
func (c *httpClient) backUp(g *groupVerdict, dir string) error {
	if err := g.checkChangeable(); err != nil {
		return err
	}
	host, err := c.hostOf(g)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	giveUp := time.AfterFunc(changeTimeout, cancel) // a group that loses its majority never begins to answer
	body, err := c.open(ctx, http.MethodGet, host.JoinPath(groupPath(g.Name), "backup"), "", nil)
	giveUp.Stop()
	if err != nil {
		return err
	}
	defer body.Close()
	file, err := os.CreateTemp(dir, "*.part")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	_, err = io.Copy(file, body)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if _, err := readArchive(file.Name()); err != nil {
		return fmt.Errorf("the download is no whole backup: %w", err)
	}
	return os.Rename(file.Name(), filepath.Join(dir, archiveName(g.Name)))
}

// restore runs raftctl restore.
func (c *command) restore(name string, args []string) (exit int, err error) {
	f := c.flagsOf(name)
	opts := clientFlags(f)
	yes := f.Bool("yes", false, "do it: replace the state of every group that the directory has")
	if err := parse(f, args); err != nil {
		return 2, err
	}
	client, r, err := connectForArchives(opts, f.Args())
	if err != nil {
		return 2, err
	}
	defer client.close()
	archives, err := archivesIn(f.Arg(0))
	if err != nil {
		return 2, err
	}
	if !*yes {
		return 2, fmt.Errorf("nothing is changed yet: %s would replace the state of %s, and all later writes would be lost. "+
			"Stop your clients, then add -yes", f.Arg(0), countGroups(len(archives)))
	}
	failures := c.forEach(slices.Sorted(maps.Keys(archives)), parallelArchives, func(group string) error {
		return client.restore(r.group(group), archives[group])
	})
	fmt.Fprintf(c.out, "Restored %d of %s.\n", len(archives)-len(failures), countGroups(len(archives)))
	for _, g := range r.Groups {
		if archives[g.Name] == "" {
			fmt.Fprintf(c.errors, "group %s: the backup lacks it, so it keeps its state\n", quote(g.Name))
			exit = 1
		}
	}
	return exit, c.reportFailures(failures)
}

// archivesIn returns the paths of the archives in a directory that raftctl backup has written, by group.
func archivesIn(dir string) (map[string]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("name a directory that raftctl backup has written: %w", err)
	}
	archives := map[string]string{}
	for _, e := range entries {
		escaped, isArchive := strings.CutSuffix(e.Name(), archiveSuffix)
		if !isArchive {
			continue
		}
		group, err := url.PathUnescape(escaped)
		if err != nil || archiveName(group) != e.Name() {
			return nil, fmt.Errorf("raftctl backup gives no file the name %s: move it out of %s", e.Name(), dir)
		}
		archives[group] = filepath.Join(dir, e.Name())
	}
	if len(archives) == 0 {
		return nil, fmt.Errorf("%s has no files named *%s: name a directory that raftctl backup has written", dir, archiveSuffix)
	}
	return archives, nil
}

// restore verifies an archive and restores a group from it. g is nil if the hosts lack the group.
func (c *httpClient) restore(g *groupVerdict, path string) error {
	if g == nil {
		return errors.New("no host that answers has it: found the group, then restore it")
	}
	if err := errors.Join(g.checkChangeable(), checkArchiveOf(g.Name, path)); err != nil {
		return err
	}
	host, err := c.hostOf(g)
	if err != nil {
		return err
	}
	err = c.restoreAt(host, g.Name, path)
	if hasStatusCode(err, http.StatusConflict) { // nothing has changed, and the leadership may just have moved
		err = c.restoreAt(host, g.Name, path)
	}
	return err
}

// restoreAt makes a host the leader of a group unless it is, and sends it the archive.
func (c *httpClient) restoreAt(host hostURL, group, path string) error {
	handler := host.JoinPath(groupPath(group))
	ctx, cancel := context.WithTimeout(context.Background(), changeTimeout)
	defer cancel()
	now, err := c.fetchReport(ctx, handler)
	if leader := now.leader(); err == nil && (leader == nil || leader.ID != host.id) {
		err = c.applyAt(ctx, handler, operation{kind: opTransfer, id: host.id})
	}
	if err != nil {
		return err
	}
	return c.upload(handler.JoinPath("restore"), path)
}

// checkArchiveOf verifies an archive, and that it is not that of another group.
func checkArchiveOf(group, path string) error {
	meta, err := readArchive(path)
	if err != nil {
		return fmt.Errorf("%s is damaged: %w", path, err)
	}
	if inJSON := string([]rune(group)); meta.Group != "" && meta.Group != inJSON {
		return fmt.Errorf("%s is a backup of the group %s: %s", path, quote(meta.Group), archiveOfOne)
	}
	return nil
}

func (c *httpClient) upload(target *url.URL, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	body, err := c.open(context.Background(), http.MethodPost, target, "application/gzip", file)
	if err != nil {
		return err
	}
	return body.Close()
}
