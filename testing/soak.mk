# The long runs of the random tests. The Makefile includes this file, so its targets run in the root of the repository.

# These variables set the size of `make soak`:
#
#   SOAKTIME       the duration of each random part
#   SOAKSEEDS      the number of seeds of the simulator that steps nodes by hand
#   SOAKHOURS      the virtual hours for which whole nodes run under faults
#   SOAKSTATES     the number of crash states that are opened for each write
#   SOAKDAMAGES    the number of randomly damaged files
#   SOAKFOUNDINGS  the number of clusters that are founded under faults
#   SOAKPROCESSES  the number of clusters of real processes that are founded under kills
SOAKTIME := 10m
SOAKSEEDS := 100000
SOAKHOURS := 100
SOAKSTATES := 64
SOAKDAMAGES := 10000
SOAKFOUNDINGS := 3000
SOAKPROCESSES := 200

# SOAKFIRST is the first seed of the simulator and of fuzzy. The commands that make prints show it.
SOAKFIRST := 1

# SOAKHISTORIES is the number of random histories for each test of the cluster ID, of restores and of hosts.
SOAKHISTORIES := 5000

# SOAKKILLS is the number of leaders that are killed for each counter in the tests of raftonce and raftstate.
SOAKKILLS := 1000

# SOAKROUNDS is how often each test runs while its process is paused again and again.
SOAKROUNDS := 10

# These are the numbers of histories with failing disks on each file system: for each store, and for a cluster.
SOAKDISKS := 100
SOAKDISKCLUSTERS := 10

# Failing disks under xfs can crash the kernel: set this to true only on a machine that you can reboot.
SOAKXFS := false

# SOAKSNAPSHOT is the size in MiB of the large snapshot that soak sends. TMPDIR needs room for it.
SOAKSNAPSHOT := 10240

# `make soak` runs all of these parts, also after one has failed, and `make soak PART=health` one:
#
#   sim       SOAKSEEDS of the simulator, half as many for groups, and two and a half times as many short ones with restores
#   fuzzy     whole nodes through SOAKHOURS of faults
#   identity  SOAKHISTORIES for each kind of test of the cluster ID, and of replaced machines
#   restores  SOAKHISTORIES in which restores succeed, fail or lose their leader
#   hosts     SOAKHISTORIES of whole hosts with several groups
#   health    the verdicts of raftctl in every condition, in 1000 histories and in 20 healthy hours
#   sweep     every file operation of raftnode and of a host, failing in every way
#   endure    an hour with each slow or stopped part of each kind of server
#   regions   healthy clusters that are far apart, dial slowly or are busy
#   rest      all parts of SOAKREST
SOAKPARTS := sim fuzzy identity restores hosts health sweep endure regions rest

# PART may also name one of these. Give a new part a job in .github/workflows/scheduled.yml.
#
#   upgrades  simulated upgrades of a service
#   explore   the exhaustive search, and the model of a server's snapshots with a budget of 3
#   timing    a living leader for SOAKHOURS, distant servers and slow disks
#   crashes   the crash states and damaged files of each store
#   snapshot  a snapshot of SOAKSNAPSHOT MiB
#   wordsize  a 32-bit and a 64-bit server, on linux/amd64
#   load      bursts of calls and large entries; needs an idle machine
#   stall     SOAKROUNDS of the quick suite's tests in real time, and of TestManualForHosts, with pauses of their process
#   services  raftnode, raftonce, raftstate and examples/locks under faults and kills
#   disks     small disks and failing block devices; needs root
#   fuzz      each fuzz test for SOAKTIME, guided by coverage
#   groups    hosts with up to 1000 groups
#   process   processes of examples/kv under all faults; full disks need root
#   interop   mixed clusters with hashicorp/raft
#   stacks    common routers, middleware, loggers, metrics sinks and interceptors
SOAKREST := upgrades explore timing crashes snapshot wordsize load stall services disks fuzz groups process interop stacks

.PHONY: soak $(addprefix soak/,$(SOAKPARTS) $(SOAKREST))

soak:
	@$(MAKE) --no-print-directory --keep-going $(addprefix soak/,$(or $(PART),$(SOAKPARTS)))

soak/rest: $(addprefix soak/,$(SOAKREST))

soak/sim:
	$(call run_selected,-run '^TestSim$$' . -sim.first $(SOAKFIRST) -sim.seeds $$(($(SOAKSEEDS) * 5 / 2)) -sim.steps 500 -sim.restores)
	$(call run_selected,-run '^TestSim$$' . -sim.first $(SOAKFIRST) -sim.seeds $(SOAKSEEDS))
	$(call run_selected,-run '^TestSimGroups$$' . -sim.first $(SOAKFIRST) -sim.seeds $$(($(SOAKSEEDS) / 2)))

soak/fuzzy:
	cd fuzzy && $(call run_selected,-run 'TestFuzz$$' . -first $(SOAKFIRST) -hours $(SOAKHOURS) -nodes 5)

soak/identity:
	cd fuzzy && $(call run_selected,-run 'TestIdentity$$' . -first $(SOAKFIRST) -histories $(SOAKHISTORIES))

soak/restores:
	cd fuzzy && $(call run_selected,-run 'TestRestores$$' . -first $(SOAKFIRST) -restores $(SOAKHISTORIES))

soak/hosts:
	cd fuzzy && $(call run_selected,-run 'TestHosts$$' . -first $(SOAKFIRST) -hosts $(SOAKHISTORIES))
	$(call run_selected,-run TestRandomHistories ./examples/ledger/internal/fleet -histories 200)

soak/health:
	go test -count=1 -timeout 10h ./testing/health -table -healthy 20h -variations 500
	$(call run_selected,./raftadmin -run ProcedureBackup -backup-variations 500)
	$(call run_selected,./raftnode -run TestScrubRaisesNoFalseAlarm -scrub.passes 1000)
	cd fuzzy && $(call run_selected,-run 'TestHealth$$' . -first $(SOAKFIRST) -health 1000)

soak/sweep:
	$(call run_selected,./testing/sweep -sweep.runs 0)

soak/endure:
	$(call run_selected,./testing/endure -endure.rows 0)

soak/regions:
	$(call run_selected,./testing/regions -regions.rows 0)
	cd raftgrpc && $(call run_selected,-run TestHealthy .)

soak/upgrades:
	$(call run_selected,-run 'TestSimulateUpgrades$$' ./testing/rafttest -upgrades 1000)

soak/explore:
	$(MAKE) explore
	$(call run_selected,-run 'TestModel$$' ./internal/logbase -budget 3)

soak/timing:
	$(call run_selected,-run TestLivingLeaderStays . -leader.hours $(SOAKHOURS))
	$(call run_selected,-run TestDistantLatency ./testing/nodes ./raftgroups -distance.full)
	cd raftgrpc && $(call run_selected,-run TestDistantLatency . -distance.full)
	$(call run_selected,-run TestNodeSlowDisks ./testing/nodes -slow 50)

soak/crashes:
	CRASH_STATES=$(SOAKSTATES) $(call run_selected,-run 'Crash|Creation' . ./raftboltdb ./testing/nodes)
	$(call run_selected,-run Crashes ./raftwal ./internal/sharedlog -crash.seeds $(SOAKSTATES))
	$(call run_selected,-run Damage ./raftboltdb ./testing/nodes -damages $(SOAKDAMAGES))
	[ -z "$(LMDB)" ] || (cd raftmdb && CRASH_STATES=$(SOAKSTATES) $(call run_selected,-run 'Crash|Damage' . -damages $(SOAKDAMAGES)))

soak/snapshot:
	$(call run_selected,-run LargeSnapshot ./testing/nodes -snapshot.mib $(SOAKSNAPSHOT))

soak/wordsize:
	[ "$$(go env GOOS GOARCH | xargs)" != 'linux amd64' ] || go test -count=1 -timeout 10h -v ./testing/wordsize -snapshot.mib 2200

soak/load:
	go test -count=10 -timeout 10h ./testing/load -load.calls 400000 -load.mib 64

# Tests in a synctest bubble skip themselves under testing/stall. The simulator has no bubble, so the pattern leaves it out.
# The tests mostly wait, so six packages run at a time.
soak/stall: STALLED = $(GOTEST) -timeout 100h -exec "'$$PWD/.bin/stall'" -count $(SOAKROUNDS) -skip '^Test(Sim|Explore|Scripts)'
soak/stall:
	go build -o .bin/stall ./testing/stall
	failed=; RAFT_TEST_SLOW= $(STALLED) -p 6 ./... || failed=1; \
	$(STALLED) -run '^TestManualForHosts$$' ./raftadmin && [ -z "$$failed" ]

soak/services:
	$(call run_selected,-run 'TestFounding$$|TestProcesses' ./raftnode -founding.runs $(SOAKFOUNDINGS) -founding.processes $(SOAKPROCESSES))
	$(call run_selected,-run TestLeaderKills ./raftonce -kills $(SOAKKILLS))
	$(call run_selected,-run 'TestLeaderKills|AgainstModel|SnapshotPause|ManyTimers|RandomClocks' ./raftstate -clocks 1000 -kills $(SOAKKILLS) -seeds 100 -rows 10000000 -timers 1000000)
	$(call run_selected,-run TestProcesses ./examples/locks -duration $(SOAKTIME))

soak/disks:
	$(call run_selected,-run TestSmallDisks ./raftnode -space.duration 10m -space.pause 60ms)
	cd testing/suites/disks && go test -count=1 -timeout 10h -v . -runs $(SOAKDISKS) -clusters $(SOAKDISKCLUSTERS) -xfs=$(SOAKXFS)

soak/fuzz:
	$(MAKE) fuzz FUZZTIME=$(SOAKTIME)

soak/groups:
	go run ./testing/groups -groups 1000 -time $(SOAKTIME) faults
	go run ./testing/groups -groups 1000 starve
	go run ./testing/groups -groups 100 heap
	go run ./testing/groups -groups 1000 heap rolling
	$(call run_selected,-run RollingRestart ./raftgroups -rolling.groups 1000 -rolling.rest 1h)

soak/process:
	cd testing/suites/process && go run . $(RACE) -nodes 5 -duration $(SOAKTIME)
	cd testing/suites/process && go run . $(RACE) -grpc -duration $(SOAKTIME)
	cd testing/suites/process && go run . -attack -duration $(SOAKTIME)

soak/interop:
	cd testing/suites/interop && go run . -all $(RACE) -duration $(SOAKTIME)

soak/stacks:
	cd $(STACKS) && go vet . && go test -count=1 -timeout 1h .
