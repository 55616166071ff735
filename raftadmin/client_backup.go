package raftadmin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/backupcall"
)

// This file has the methods with which both kinds of client carry archives.

// handlerFor returns the URL below which a group's routes are, or with nil those of the cluster.
func (c *httpClient) handlerFor(g *groupVerdict) (*url.URL, error) {
	if g == nil {
		return c.chosen, nil
	}
	host, err := c.hostOf(g)
	if err != nil {
		return nil, noEffect{err}
	}
	return host.JoinPath(groupPath(g.Name)), nil
}

func (c *httpClient) download(ctx context.Context, g *groupVerdict, w io.Writer) error {
	handler, err := c.handlerFor(g)
	if err != nil {
		return err
	}
	body, err := c.open(ctx, http.MethodGet, handler.JoinPath("backup"), "", nil)
	if err != nil {
		return err
	}
	defer body.Close()
	if _, err = io.Copy(w, body); errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%s has broken the download off: %w", handler.Redacted(), err)
	}
	return err
}

// upload sends the archive to the leader's URL if that was named. Any other server takes the leadership first.
func (c *httpClient) upload(g *groupVerdict, archive io.Reader) error {
	handler, err := c.handlerFor(g)
	if err != nil {
		return err
	}
	if g == nil {
		handler = c.leaderURL()
	}
	target := handler.JoinPath("restore")
	query := target.Query()
	query.Set(leadParameter, "1")
	target.RawQuery = query.Encode()
	body, err := c.open(context.Background(), http.MethodPost, target, archiveType, archive)
	var refusal *statusError
	switch {
	case err == nil:
		return body.Close()
	case errors.As(err, &refusal) && refusal.code < http.StatusInternalServerError:
		return noEffect{err}
	default:
		return err
	}
}

// leaderURL returns the named URL whose server leads, or else the one that has reported the status. It reads the metrics,
// which all releases serve, because a status does not say which server has made it.
func (c *httpClient) leaderURL() *url.URL {
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	leaders := make(chan *url.URL, len(c.handlers))
	for _, handler := range c.handlers {
		go func() {
			text, _ := c.send(ctx, http.MethodGet, handler.JoinPath("metrics"), nil) // a silent server is no choice
			if !bytes.Contains(text, []byte("\nraft_is_leader 1\n")) {
				handler = nil
			}
			leaders <- handler
		}()
	}
	for range c.handlers {
		if leader := <-leaders; leader != nil {
			return leader
		}
	}
	return c.chosen
}

func (c *raftClient) download(ctx context.Context, g *groupVerdict, w io.Writer) error {
	return c.withLeader(g, func(call backupcall.Caller) error { return backupcall.Download(ctx, call, w) })
}

func (c *raftClient) upload(g *groupVerdict, archive io.Reader) error {
	return c.withLeader(g, func(call backupcall.Caller) error { return backupcall.Upload(context.Background(), call, archive) })
}

// pieceTimeout is how long the line may be silent while it carries a piece of an archive.
const pieceTimeout = 30 * time.Second

// withLeader calls use with a Caller for the present leader of a group, or with nil for that of the cluster.
func (c *raftClient) withLeader(g *groupVerdict, use func(backupcall.Caller) error) error {
	opts, r := *c.opts, &c.latest
	if g != nil {
		opts.group, r = g.Name, &g.report
	}
	leader := r.leader()
	if leader == nil {
		return noEffect{fmt.Errorf("there is no leader that can be asked. %s", r.explain())}
	}
	patient, err := dialRaft(&opts, pieceTimeout)
	if err != nil {
		return noEffect{err}
	}
	defer patient.close()
	address, err := followLeader(patient.trans, leader.Address)
	if err != nil {
		return noEffect{err}
	}
	return use(backupCaller(patient.trans, address))
}

// followLeader returns the address of the present leader, given that of an earlier one. It waits for an election to end.
func followLeader(trans raft.Transport, address raft.ServerAddress) (raft.ServerAddress, error) {
	ctx, cancel := context.WithTimeout(context.Background(), pieceTimeout)
	defer cancel()
	for {
		s, err := raft.AskStatus(ctx, trans, address)
		if err != nil {
			return "", fmt.Errorf("the leader is lost, see raftctl status: %w", err)
		}
		if s.Role == raft.RoleLeader {
			return address, nil
		}
		address = cmp.Or(s.Leader.Address, address)
		time.Sleep(refreshInterval)
	}
}

// backupCaller returns a Caller for the server at an address.
func backupCaller(trans raft.Transport, target raft.ServerAddress) backupcall.Caller {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, Addr: trans.EncodePeer("", trans.LocalAddr())}
	return func(ctx context.Context, step backupcall.Request) ([]byte, error) {
		req := raft.ForwardRequest{RPCHeader: header, Kind: raft.ForwardBackup, Session: step.Transfer, Number: uint64(step.Step), Commands: step.Data}
		var resp raft.ForwardResponse
		switch err := trans.(raft.WithForwarding).Forward(ctx, "", target, &req, &resp); {
		case err == nil && len(resp.Reason) == 0:
			return resp.Status, nil
		case err == nil:
			return nil, noEffect{fmt.Errorf("%s: %s", target, resp.Reason)}
		case strings.Contains(err.Error(), "which this version does not know"):
			return nil, noEffect{fmt.Errorf("%s is too old to carry backups on its Raft port: name the URL of its raftadmin handler", target)}
		case step.Step == backupcall.BeginRestore:
			return nil, noEffect{fmt.Errorf("%s: %w", target, err)}
		default: // not wrapped: a piece that has had no effect says nothing about the earlier ones
			return nil, fmt.Errorf("%s: %v", target, err)
		}
	}
}
