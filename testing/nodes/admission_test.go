package nodes

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests AddVoter for servers that wait for their admission (R31).

func TestNewVotersAreAdmittedInTurn(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, third, fourth := c.leader(), c.add(), c.add()
		lead.apply("a")
		third.joinCluster(lead, third)
		fourth.joinCluster(lead, fourth)
		first, second := lead.AddVoter(third.id, third.addr, 0, 0), lead.AddVoter(fourth.id, fourth.addr, 0, 0)
		c.must(first)
		c.must(second)
		c.expect("a")
	})
}

func TestAddVoterNamesTheVoterThatIsNeverAdmitted(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, misled, fourth := c.leader(), c.add(), c.add()
		misled.joinCluster(misled, c.add())
		c.must(lead.AddVoter(misled.id, misled.addr, 0, 0))
		err := lead.AddVoter(fourth.id, fourth.addr, 0, 0).Error()
		if !errors.Is(err, raft.ErrEnqueueTimeout) || !strings.Contains(err.Error(), string(misled.id)+" has not been admitted") {
			t.Fatalf("AddVoter returns %v", err)
		}
		c.must(lead.RemoveServer(misled.id, 0, 0))
	})
}

func TestAddVoterDoesNotWaitForAVoterThatIsDown(t *testing.T) {
	bubble(t, options{size: 2, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, absent, fourth := c.leader(), c.add(), c.add()
		fourth.start()
		c.must(lead.AddVoter(absent.id, absent.addr, 0, 0))
		c.must(lead.AddVoter(fourth.id, fourth.addr, 0, 0))
	})
}
