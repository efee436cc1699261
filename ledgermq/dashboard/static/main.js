import { drawReadings } from "./chart.js";
import { sendForms } from "./forms.js";
import { listenToKeys } from "./keys.js";
import { keepCurrent } from "./live.js";

sendForms();
listenToKeys();
drawReadings();
if (document.getElementById("live")) keepCurrent();
