import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.function.BiConsumer;

/** The loop of the Java writers. ../writers.py describes their arguments and their record. */
final class Writes {
    /** Calls {@code write} with a new key and its value, again and again until standard input closes. */
    static void run(String[] args, BiConsumer<String, String> write) throws IOException, InterruptedException {
        new Thread(Writes::exitAtEndOfInput).start();
        System.out.println("ready " + System.getProperty("library.version"));
        try (OutputStream record = new FileOutputStream(args[3])) {
            for (long number = 1; ; number++) {
                Thread.sleep(Long.parseLong(args[2]));
                String key = args[1] + ":" + number, value = Long.toString(number), started = nowUs(), outcome = "ok\t";
                try {
                    write.accept(key, value);
                } catch (RuntimeException error) {
                    outcome = "error\t" + error.toString().replaceAll("\\s+", " ");
                }
                String line = String.join("\t", "set", key, value, started, started, nowUs(), outcome) + "\n";
                record.write(line.getBytes(StandardCharsets.UTF_8));
            }
        }
    }

    private static String nowUs() {
        return Long.toString(System.currentTimeMillis() * 1000);
    }

    private static void exitAtEndOfInput() {
        try {
            System.in.readAllBytes();
            System.exit(0);
        } catch (IOException error) {
            error.printStackTrace();
            System.exit(1);
        }
    }
}
