// driver BOOTSTRAP NAME classic|consumer idempotent|transactional, as proxy/ledger.rs describes.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const partitions = 3

var ctx = context.Background()

type ledger struct {
	client      *kgo.Client
	written     int
	read        [partitions]int
	nextOffsets [partitions]int64
}

func main() {
	stopping, _ := signal.NotifyContext(ctx, syscall.SIGTERM)
	name := os.Args[2]
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
		kgo.ClientID(name),
		kgo.DefaultProduceTopic(name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup(name),
		kgo.ConsumeTopics(name),
		kgo.DisableAutoCommit(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.MetadataMinAge(250 * time.Millisecond),
	}
	if os.Args[3] == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}

	var l ledger
	runRound := l.runIdempotentRound
	if os.Args[4] == "transactional" {
		session, err := kgo.NewGroupTransactSession(append(options, kgo.TransactionalID(name))...)
		check(err)
		l.client = session.Client()
		runRound = func() { l.runTransactionalRound(session) }
	} else {
		client, err := kgo.NewClient(options...)
		check(err)
		l.client = client
	}

	for stopping.Err() == nil {
		runRound()
		fmt.Println("written", l.written, "read", slices.Min(l.read[:]))
		time.Sleep(200 * time.Millisecond)
	}

	check(l.client.Flush(ctx))
	for slices.Min(l.read[:]) < l.written {
		l.checkRecords()
	}
	l.client.Close()
	fmt.Println("balanced")
}

func (l *ledger) runIdempotentRound() {
	l.sendToAll(strconv.Itoa(l.written))
	l.written++
	l.checkRecords()
	if err := l.client.CommitUncommittedOffsets(ctx); err != nil {
		log.Println("commit failed:", err)
	}
}

func (l *ledger) runTransactionalRound(session *kgo.GroupTransactSession) {
	check(session.Begin())
	l.sendToAll(fmt.Sprint("aborted-", l.written))
	check(l.client.Flush(ctx))
	_, err := session.End(ctx, kgo.TryAbort)
	check(err)

	check(session.Begin())
	l.sendToAll(strconv.Itoa(l.written))
	l.checkRecords()
	// The session aborts instead if the group has rebalanced.
	committed, err := session.End(ctx, kgo.TryCommit)
	check(err)
	if committed {
		l.written++
	}
}

func (l *ledger) sendToAll(value string) {
	for partition := range int32(partitions) {
		record := kgo.KeyStringRecord(fmt.Sprint(partition), value)
		record.Partition = partition
		l.client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
	}
}

func (l *ledger) checkRecords() {
	bounded, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()

	for _, record := range l.client.PollFetches(bounded).Records() {
		partition := record.Partition
		if record.Offset < l.nextOffsets[partition] {
			continue
		}
		if string(record.Value) != strconv.Itoa(l.read[partition]) {
			log.Panicf("records were lost, duplicated or changed: partition %d has %s, not %d", partition, record.Value, l.read[partition])
		}
		l.nextOffsets[partition] = record.Offset + 1
		l.read[partition]++
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
