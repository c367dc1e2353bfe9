// Starts the editor's backend and its cluster. The backend only issues tokens; it never sees a note.

import { readSettings, runApp } from "../shared/app.js";

await runApp(readSettings(import.meta.dirname, 8200));
