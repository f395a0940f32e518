// A browser with a WebSocket. It does not reconnect, so the test notices if the server closes the socket.
import { io } from "socket.io-client";
import { record } from "./mail.mjs";

const socket = io(process.argv[2], { transports: ["websocket"], reconnection: false, timeout: 300_000 });
socket.on("connect", () => record("listening"));
socket.on("news", (text) => record(`news-${text}`));
socket.on("sent", (mail) => record(`sent-${mail}`));
