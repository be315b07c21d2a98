// Runs many of Kafka's commands in one JVM, one after the other, for tests/system/interop/java_tools.py.
//
// It reads an order as two parts, each a length and its bytes: words with NUL between them, and what the command finds on its standard
// input. The words are the value of a system property, the command's class and its arguments. It answers with the exit code and two parts:
// the command's output and its messages.
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.EOFException;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import org.apache.kafka.common.utils.internals.Exit;

public class CommandServer {
    static final String PROPERTY = "org.apache.kafka.sasl.oauthbearer.allowed.urls";
    static final List<Runnable> atExit = new ArrayList<>();
    static Output out, said;
    static Integer code;

    static class Output extends ByteArrayOutputStream {
        int end = -1;

        void write(DataOutputStream to) throws Exception {
            to.writeInt(size());
            writeTo(to);
        }

        // Forget what was printed after the command's end.
        void cut() {
            count = end < 0 ? count : end;
        }
    }

    // Ends a command where it would have ended the process. Some commands catch it and exit again, but only the first code counts.
    static class Ended extends Error { }

    // Commands count in static fields. So each run has classes of its own, and shares only those of the client library.
    static class Fresh extends URLClassLoader {
        Fresh(URL[] jars) {
            super(jars, CommandServer.class.getClassLoader());
        }

        protected Class<?> loadClass(String name, boolean resolve) throws ClassNotFoundException {
            if (!name.startsWith("org.apache.kafka.tools.") && !name.startsWith("kafka.")) {
                return super.loadClass(name, resolve);
            }
            Class<?> found = findLoadedClass(name);
            return found != null ? found : findClass(name);
        }
    }

    static void exit(int status, String message) {
        if (code == null) {
            code = status;
            out.end = out.size();
            said.end = said.size();
        }
        throw new Ended();
    }

    static void run(Callable<Object> part) {
        try {
            part.call();
        } catch (Throwable failed) {
            Throwable cause = failed instanceof InvocationTargetException ? failed.getCause() : failed;
            if (!(cause instanceof Ended)) {
                cause.printStackTrace();
                code = code == null ? 1 : code;
            }
        }
    }

    public static void main(String[] none) throws Exception {
        DataInputStream orders = new DataInputStream(System.in);
        DataOutputStream answers = new DataOutputStream(new FileOutputStream(FileDescriptor.out));
        Exit.setExitProcedure(CommandServer::exit);
        Exit.setHaltProcedure(CommandServer::exit);
        Exit.setShutdownHookAdder((name, hook) -> atExit.add(hook));
        List<URL> jars = new ArrayList<>();
        for (String path : System.getProperty("java.class.path").split(":")) {
            if (Paths.get(path).getFileName().toString().startsWith("kafka")) {
                jars.add(Paths.get(path).toUri().toURL());
            }
        }
        while (true) {
            int size;
            try {
                size = orders.readInt();
            } catch (EOFException over) {
                System.exit(0);
                return;
            }
            String[] words = new String(orders.readNBytes(size), StandardCharsets.UTF_8).split("\0", -1);
            System.setIn(new ByteArrayInputStream(orders.readNBytes(orders.readInt())));
            System.setOut(new PrintStream(out = new Output(), true));
            System.setErr(new PrintStream(said = new Output(), true));
            System.setProperty(PROPERTY, words[0]);
            code = null;
            atExit.clear();
            Object arguments = Arrays.copyOfRange(words, 2, words.length);
            try (Fresh classes = new Fresh(jars.toArray(new URL[0]))) {
                run(() -> classes.loadClass(words[1]).getMethod("main", String[].class).invoke(null, arguments));
                out.cut();
                said.cut();
                for (Runnable hook : List.copyOf(atExit)) {
                    run(() -> {
                        hook.run();
                        return null;
                    });
                }
            }
            answers.writeInt(code == null ? 0 : code);
            out.write(answers);
            said.write(answers);
            answers.flush();
        }
    }
}
