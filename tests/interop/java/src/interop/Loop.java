package interop;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/**
 * Continuous sends, synchronous and asynchronous, until stopped or for `seconds`.
 *
 * <p>Options: those of {@link Sending}, and threads (10) that send synchronously; pause (ms after each
 * of their sends, 0); async (number of asynchronous sends that are kept in flight, 0); seconds (0:
 * until stopped); file (every acknowledged message: body, queue id, queue offset, see {@link Lines});
 * corrected (1: with {@link ForgottenRequests}, 0).
 */
final class Loop {
    private final Step step;
    private final DefaultMQProducer producer;
    private final Lines acked;
    private final AtomicInteger next = new AtomicInteger();
    private final AtomicLong good = new AtomicLong();
    private final AtomicLong bad = new AtomicLong();
    private final AtomicLong longest = new AtomicLong();

    private Loop(Step step) throws Exception {
        this.step = step;
        this.acked = new Lines(step.text("file"));
        this.producer = Sending.started(step);
    }

    static void run(Step step) throws Exception {
        new Loop(step).run();
    }

    private void run() throws Exception {
        // A cold JVM on a busy machine needs longer than a send's timeout to decode its first route.
        try {
            producer.fetchPublishMessageQueues(step.text("topic"));
        } catch (MQClientException e) {
            // The sends report a route that stays missing.
        }
        List<Thread> senders = new ArrayList<>();
        for (int i = 0; i < step.number("threads", 10); i++) {
            senders.add(new Thread(this::sendOneByOne));
        }
        int inFlight = step.number("async", 0);
        Semaphore free = new Semaphore(inFlight);
        if (inFlight > 0) {
            senders.add(new Thread(() -> keepInFlight(free)));
        }
        if (step.number("corrected", 0) == 1) {
            new Thread(() -> ForgottenRequests.watch(step, producer)).start();
        }
        senders.forEach(Thread::start);
        int seconds = step.number("seconds", 0);
        for (int second = 1; !step.over.await(1, TimeUnit.SECONDS); second++) {
            report();
            if (second == seconds) {
                step.over.countDown();
            }
        }
        for (Thread sender : senders) {
            sender.join();
        }
        free.acquire(inFlight);
        report();
        producer.shutdown();
    }

    private void report() {
        Report.event("second", step.label,
            "ok", good.getAndSet(0), "failed", bad.getAndSet(0), "longestMs", longest.getAndSet(0));
    }

    private void sendOneByOne() {
        while (step.over.getCount() > 0) {
            Message message = Sending.message(step, next.getAndIncrement());
            long start = System.nanoTime();
            try {
                succeeded(message, producer.send(message), start);
                pause(step.number("pause", 0));
            } catch (Exception e) {
                failed(e, start);
                // Some failures take less than a millisecond: avoid a busy loop.
                pause(10);
            }
        }
    }

    private void keepInFlight(Semaphore free) {
        while (step.over.getCount() > 0) {
            free.acquireUninterruptibly();
            Message message = Sending.message(step, next.getAndIncrement());
            long start = System.nanoTime();
            try {
                producer.send(message, new SendCallback() {
                    @Override
                    public void onSuccess(SendResult result) {
                        succeeded(message, result, start);
                        free.release();
                    }

                    @Override
                    public void onException(Throwable e) {
                        failed(e, start);
                        free.release();
                    }
                });
            } catch (Exception e) {
                failed(e, start);
                free.release();
            }
        }
    }

    private void succeeded(Message message, SendResult result, long start) {
        ended(start);
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            failed(new IllegalStateException(result.toString()), start);
            return;
        }
        acked.add(new String(message.getBody(), StandardCharsets.UTF_8),
            result.getMessageQueue().getQueueId(), result.getQueueOffset());
        good.incrementAndGet();
    }

    private void failed(Throwable e, long start) {
        ended(start);
        if (bad.getAndIncrement() == 0) {
            Report.event("error", step.label, "error", e.toString());
        }
    }

    private void ended(long start) {
        longest.accumulateAndGet(TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - start), Math::max);
    }

    static void pause(int ms) {
        try {
            Thread.sleep(ms);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }
}
